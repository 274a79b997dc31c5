//! Renders a Jinja template with the keys of one revision.
//!
//! A template has the map `keys`, the function `instances` and the filter `fromjson`. The use of a key that does not exist is an error,
//! so that a file never lacks a value unnoticed.

use std::collections::BTreeMap;
use std::path::Path;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Serde, Value};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, context};
use quorate_dns::instance::{Instance, label};

use super::Keys;
use super::staging::failed;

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
    // A key or value that is not UTF-8 is left out, since no text would have its bytes.
    let texts = keys.iter().filter_map(|(key, value)| Some((str::from_utf8(key).ok()?, str::from_utf8(value).ok()?)));
    let texts: BTreeMap<String, String> = texts.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let variables = context! { keys => Value::from(Serde(&texts)) };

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

    environment.add_filter("fromjson", |text: &str| match serde_json::from_str::<serde_json::Value>(text) {
        Ok(value) => Ok(Value::from(Serde(value))),
        Err(error) => Err(Error::new(ErrorKind::InvalidOperation, format!("fromjson: {error}"))),
    });
    environment.add_function("fail", |reason: String| Err::<Value, _>(Error::new(ErrorKind::InvalidOperation, reason)));
    environment
}

/// Returns the instances of a service in the order of their keys. Their names and addresses hold only letters that are safe in any
/// configuration, since other programs chose them.
fn instances(keys: &BTreeMap<String, String>, prefix: &str, service: &str) -> Result<Value, Error> {
    let folder = format!("{}/", service.trim_end_matches('/'));
    let Some(folder) = folder.strip_prefix(prefix) else {
        let reason =
            format!("instances({service:?}) is not below the prefix {prefix:?}; give the service's whole name");
        return Err(Error::new(ErrorKind::InvalidOperation, reason));
    };

    let below = keys.range(folder.to_owned()..).map_while(|(key, value)| Some((key.strip_prefix(folder)?, value)));
    let described = below.filter(|(name, _)| !name.is_empty()).filter_map(|(name, value)| {
        let Instance { host, port, metadata, .. } = Instance::parse(value.as_bytes()).ok()?;
        let host = host?.to_string();
        let address = if port == 0 { host.clone() } else { quorate_dns::authority(&host, port) };
        Some(context! { name => label(name.as_bytes()), address, host, port, metadata => Value::from(Serde(metadata)) })
    });
    Ok(described.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rendered(source: &str) -> Result<String, String> {
        let keys: [(&[u8], &[u8]); 6] = [
            (b"binary", b"\xff"),
            (b"db", br#"{"pool": 5, "note": "<a>"}"#),
            (b"web/B\n1", br#"{"Addr":"[fd00::1]:80","Metadata":{"zone":"b"}}"#),
            (b"web/a", br#"{"host":"10.0.0.1","port":81}"#),
            (b"web/evil", br#"{"Addr":"a:1\n  bind :22"}"#),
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
        ] {
            assert_eq!(rendered(source).as_deref(), Ok(expected), "{source}");
        }
    }

    #[test]
    fn a_missing_value_is_an_error() {
        for (source, expected) in [
            ("{{ keys.none }}", "undefined value"),
            ("{{ 'a' ~ keys.none }}", "undefined value"),
            ("{{ keys.binary }}", "undefined value"),
            ("{{ instances('web') }}", "is not below the prefix"),
            ("{{ 'x' | fromjson }}", "fromjson"),
            ("{{ fail('no server') }}", "no server"),
        ] {
            let error = rendered(source).expect_err(source);
            assert!(error.contains(expected) && error.contains("page.html:1"), "{source}: {error}");
        }
    }
}
