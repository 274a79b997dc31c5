//! Writes settings as a person would type them.

use quorate_go_compat::{is_printable, quote};
use serde_json::Value;

use crate::reader::{Dialect, read};

/// Returns the lines of a key and its value. A member reads the same value from them.
pub fn write(key: &str, value: &Value) -> String {
    let key = scalar(key);
    match value {
        Value::Null => format!("{key}:\n"),
        Value::Object(entries) if !entries.is_empty() => {
            let lines: String = entries.iter().map(|(key, value)| write(key, value)).collect();
            format!("{key}:\n{}", String::from_iter(lines.lines().map(|line| format!("  {line}\n"))))
        }
        Value::Array(items) if !items.is_empty() => {
            format!("{key}:\n{}", String::from_iter(items.iter().map(|item| format!("- {}\n", inline(item)))))
        }
        value => format!("{key}: {}\n", inline(value)),
    }
}

/// JSON is YAML, too.
fn inline(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), scalar)
}

/// Returns a text with quotes, unless it reads the same without them.
fn scalar(text: &str) -> String {
    let reads_the_same = || {
        let root = read(&format!("{text}: {text}"), Dialect::Etcd).ok().and_then(|document| document.root);
        root.is_some_and(|root| root.value() == Value::from_iter([(text, text)]))
    };

    if !text.chars().all(is_printable) {
        // For UTF-8, each of Go's escapes means the same in YAML.
        quote(text.as_bytes())
    } else if text.parse::<f64>().is_err() && reads_the_same() {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "''"))
    }
}
