//! JSON documents as etcd 3.4 writes them: the order of the fields, and what is left out.

use quorate_go_compat::json::{Escapes, put_string};

/// A string, for [`list`] and [`object`]. These three copy their parts, so answers about keys do without them.
pub fn string(text: &str) -> String {
    let mut out = Vec::new();
    put_string(&mut out, text.as_bytes(), Escapes::OldGo);
    String::from_utf8(out).expect("JSON is UTF-8")
}

/// A list of values that are JSON already.
pub fn list(items: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(items).join(","))
}

/// An object of values that are JSON already, in this order. Fields without a value are left out.
pub fn object<'a>(fields: impl IntoIterator<Item = (&'a str, Option<String>)>) -> String {
    let fields = fields.into_iter().filter_map(|(name, value)| Some(format!("\"{name}\":{}", value?)));
    format!("{{{}}}", Vec::from_iter(fields).join(","))
}
