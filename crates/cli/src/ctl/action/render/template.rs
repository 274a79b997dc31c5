//! Renders a Jinja template with the keys of one revision.
//!
//! A template has the map `keys`, the function `instances` and the filter `fromjson`. The use of a key that does not exist is an error,
//! so that a file never lacks a value unnoticed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Rest, Serde, Value, ValueKind, ValueOrKwargs};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, context, escape_formatter};
use quorate_dns::instance::{Instance, label};

use super::Keys;
use super::staging::failed;

/// The built-in filters that would turn a missing value into text.
const LENIENT_FILTERS: [&str; 10] =
    ["bool", "e", "escape", "safe", "format", "indent", "join", "pprint", "string", "tojson"];

/// Fails if a template cannot be read, or has an error of syntax.
pub(super) fn check(path: &Path) -> Result<(), String> {
    let source = read(path)?;
    environment().template_from_named_str(&path.to_string_lossy(), &source).map(drop).map_err(|error| error.to_string())
}

/// Reads a template and renders it. `prefix` is the part that the keys lack.
pub(super) fn render(path: &Path, prefix: &str, keys: &Keys<'_>) -> Result<String, String> {
    render_text(&path.to_string_lossy(), &read(path)?, prefix, keys).map_err(|error| error.to_string())
}

fn read(path: &Path) -> Result<String, String> {
    let source = std::fs::read_to_string(path).map_err(|error| failed("read", path, &error))?;
    // Editors on Windows begin a file with a byte order mark, which the rendered file must not get.
    Ok(source.strip_prefix('\u{feff}').unwrap_or(&source).to_owned())
}

fn render_text(name: &str, source: &str, prefix: &str, keys: &Keys<'_>) -> Result<String, Error> {
    // No text has the bytes of a value that is not UTF-8, so its use is an error.
    let texts = keys
        .iter()
        .map(|(key, value)| (String::from_utf8_lossy(key).into_owned(), String::from_utf8(value.to_vec()).ok()));
    let texts: BTreeMap<String, Option<String>> = texts.collect();
    let value = |key: &str, text: Option<&str>| {
        text.map_or_else(|| Value::from(invalid(format!("the value of {key:?} is not UTF-8"))), Value::from)
    };
    let variables = context! { keys => Value::from_pairs(texts.iter().map(|(key, text)| (key.as_str(), value(key, text.as_deref())))) };

    let mut environment = environment();
    let prefix = prefix.to_owned();
    environment.add_function("instances", move |service: &str| instances(&texts, &prefix, service));
    environment.render_named_str(name, source, variables)
}

fn environment() -> Environment<'static> {
    let mut environment = Environment::new();
    let syntax = SyntaxConfig::builder().keep_trailing_newline(true).build();
    environment.set_syntax(syntax.expect("the default delimiters are valid"));
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);

    environment.set_formatter(|out, state, value| {
        // The engine has refused every undefined value by now, except that of an `if` without an `else`.
        if !value.is_undefined() {
            ensure_defined(value)?;
        }
        match value.kind() {
            // Jinja has Python's `True` and `None`, which few configurations read.
            ValueKind::Bool => Ok(write!(out, "{}", value.is_true())?),
            ValueKind::None => Ok(write!(out, "null")?),
            _ => escape_formatter(out, state, value),
        }
    });

    for name in LENIENT_FILTERS {
        environment.add_filter(name, move |arguments: Rest<ValueOrKwargs>| {
            let arguments: Vec<Value> = arguments.0.into_iter().map(ValueOrKwargs::into_value).collect();
            arguments.iter().try_for_each(ensure_defined)?;
            Environment::new().empty_state().apply_filter(name, &arguments)
        });
    }

    environment.add_filter("fromjson", |text: &str| match serde_json::from_str::<serde_json::Value>(text) {
        Ok(value) => Ok(Value::from(Serde(value))),
        Err(error) => Err(invalid(format!("fromjson: {error}"))),
    });
    environment.add_function("fail", |reason: String| Err::<Value, _>(invalid(reason)));
    environment
}

/// Fails if a value is undefined or invalid, or holds such a value.
fn ensure_defined(value: &Value) -> Result<(), Error> {
    match value.kind() {
        ValueKind::Undefined => Err(ErrorKind::UndefinedError.into()),
        ValueKind::Invalid => Err(invalid(value.to_string())),
        ValueKind::Seq => value.try_iter()?.try_for_each(|item| ensure_defined(&item)),
        ValueKind::Map => value.try_iter()?.try_for_each(|key| ensure_defined(&value.get_item(&key)?)),
        _ => Ok(()),
    }
}

fn invalid(reason: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, reason)
}

/// Returns the instances of a service in the order of their keys. Their names and addresses hold only letters that are safe in any
/// configuration, since other programs chose them.
fn instances(keys: &BTreeMap<String, Option<String>>, prefix: &str, service: &str) -> Result<Value, Error> {
    let folder = format!("{}/", service.trim_end_matches('/'));
    let Some(folder) = folder.strip_prefix(prefix) else {
        let reason =
            format!("instances({service:?}) is not below the prefix {prefix:?}; give the service's whole name");
        return Err(invalid(reason));
    };

    let mut names = BTreeSet::new();
    let below = keys.range(folder.to_owned()..).map_while(|(key, value)| Some((key.strip_prefix(folder)?, value)));
    let described = below.filter(|(name, _)| !name.is_empty()).filter_map(|(name, value)| {
        let Instance { host, port, metadata, .. } = Instance::parse(value.as_ref()?.as_bytes()).ok()?;
        let host = host?.to_string();
        let address = if port == 0 { host.clone() } else { quorate_dns::authority(&host, port) };

        // Different keys can make the same label, and most configurations want a name once.
        let mut name = label(name.as_bytes());
        while !names.insert(name.clone()) {
            name.push('_');
        }
        Some(context! { name, address, host, port, metadata => Value::from(Serde(metadata)) })
    });
    Ok(described.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rendered(source: &str) -> Result<String, String> {
        let keys: [(&[u8], &[u8]); 7] = [
            (b"binary", b"\xff"),
            (b"db", br#"{"pool": 5, "note": "<a>"}"#),
            (b"web/B\n1", br#"{"Addr":"[fd00::1]:80","Metadata":{"zone":"b"}}"#),
            (b"web/a", br#"{"host":"10.0.0.1","port":81}"#),
            (b"web/evil", br#"{"Addr":"a:1\n  bind :22"}"#),
            (b"web2/C", br#"{"Addr":"10.0.0.4:80"}"#),
            (b"web2/c", br#"{"Addr":"10.0.0.3:80"}"#),
        ];
        render_text("page.html", source, "app/", &keys).map_err(|error| error.to_string())
    }

    #[test]
    fn a_template_has_keys_and_instances() {
        for (source, expected) in [
            ("{{ (keys.db | fromjson).pool }} {{ (keys['db'] | fromjson).note }}\n", "5 <a>\n"),
            ("{{ keys.none | default('d') }}{% if keys.none %}!{% endif %}", "d"),
            (
                "{% for it in instances('app/web') %}{{ it.name }}={{ it.address }} {% endfor %}",
                "b-1=[fd00::1]:80 a=10.0.0.1:81 ",
            ),
            ("{{ instances('app/web/')[0].metadata.zone }}", "b"),
            ("{{ instances('app/none') | length }}", "0"),
            ("{{ instances('app/web') | map(attribute='host') | join(',') }}", "fd00::1,10.0.0.1"),
            ("{{ instances('app/web2') | map(attribute='name') | list | tojson }}", r#"["c", "c_"]"#),
            ("{{ 'true' | fromjson }} {{ 'null' | fromjson }}{{ 'x' if keys.none }}", "true null"),
        ] {
            assert_eq!(rendered(source).as_deref(), Ok(expected), "{source}");
        }
    }

    #[test]
    fn a_missing_value_is_an_error() {
        for (source, expected) in [
            ("{{ keys.none }}", "undefined value"),
            ("{{ 'a' ~ keys.none }}", "undefined value"),
            ("{{ keys.none | tojson }}", "undefined value"),
            ("{{ {'a': [keys.none]} | tojson(indent=2) }}", "undefined value"),
            ("{{ [keys.db, keys.none] | join(',') }}", "undefined value"),
            ("{{ keys.none | indent(2) }}", "undefined value"),
            ("{{ keys.none | bool }}", "undefined value"),
            ("{{ keys.none | e }}", "undefined value"),
            ("{{ [keys.none] }}", "undefined value"),
            ("{{ keys.binary }}", "not UTF-8"),
            ("{% for key, value in keys | items %}{{ value }}{% endfor %}", "not UTF-8"),
            ("{{ instances('web') }}", "is not below the prefix"),
            ("{{ 'x' | fromjson }}", "fromjson"),
            ("{{ fail('no server') }}", "no server"),
        ] {
            let error = rendered(source).expect_err(source);
            assert!(error.contains(expected) && error.contains("page.html:1"), "{source}: {error}");
        }
    }
}
