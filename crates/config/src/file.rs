//! The configuration file: YAML or JSON with etcd's key names; durations are whole nanoseconds, empty values count as
//! not given.

use super::given::Note;
use super::table::{Flag, Kind, Section, find, find_setting};
use serde_yaml_ng::{Mapping, Value};

/// Keys of the maps within the map, and the flags that they stand for.
const NESTED: &[(&str, &str)] = &[
    ("client-transport-security.cert-file", "cert-file"),
    ("client-transport-security.key-file", "key-file"),
    ("client-transport-security.client-cert-file", "client-cert-file"),
    ("client-transport-security.client-key-file", "client-key-file"),
    ("client-transport-security.client-cert-auth", "client-cert-auth"),
    ("client-transport-security.trusted-ca-file", "trusted-ca-file"),
    ("client-transport-security.client-crl-file", "client-crl-file"),
    ("client-transport-security.client-cert-allowed-hostname", "client-cert-allowed-hostname"),
    ("client-transport-security.allowed-cn", "client-cert-allowed-cn"),
    ("client-transport-security.allowed-hostname", "client-cert-allowed-hostname"),
    ("client-transport-security.skip-client-san-verification", "client-skip-client-san-verification"),
    ("client-transport-security.auto-tls", "auto-tls"),
    // How the fields of etcd's settings are called that have no key of their own.
    ("clienttlsinfo.crlfile", "client-crl-file"),
    ("peertlsinfo.crlfile", "peer-crl-file"),
    ("discovery-config.token", "discovery-token"),
    ("discovery-config.client.endpoints", "discovery-endpoints"),
    ("discovery-config.client.dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.client.request-timeout", "discovery-request-timeout"),
    ("discovery-config.client.keepalive-time", "discovery-keepalive-time"),
    ("discovery-config.client.keepalive-timeout", "discovery-keepalive-timeout"),
    ("discovery-config.client.secure.cert", "discovery-cert"),
    ("discovery-config.client.secure.key", "discovery-key"),
    ("discovery-config.client.secure.cacert", "discovery-cacert"),
    ("discovery-config.client.secure.server-name", "discovery-server-name"),
    ("discovery-config.client.secure.insecure-transport", "discovery-insecure-transport"),
    ("discovery-config.client.secure.insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
    ("discovery-config.client.auth.username", "discovery-user"),
    ("discovery-config.client.auth.password", "discovery-password"),
    ("discovery-config.client.auth.token", "discovery-auth-token"),
    ("peer-transport-security.cert-file", "peer-cert-file"),
    ("peer-transport-security.key-file", "peer-key-file"),
    ("peer-transport-security.client-cert-file", "peer-client-cert-file"),
    ("peer-transport-security.client-key-file", "peer-client-key-file"),
    ("peer-transport-security.client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security.trusted-ca-file", "peer-trusted-ca-file"),
    ("peer-transport-security.client-crl-file", "peer-crl-file"),
    ("peer-transport-security.allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security.allowed-cns", "peer-cert-allowed-cn"),
    ("peer-transport-security.allowed-hostname", "peer-cert-allowed-hostname"),
    ("peer-transport-security.allowed-hostnames", "peer-cert-allowed-hostname"),
    ("peer-transport-security.auto-tls", "peer-auto-tls"),
    ("peer-transport-security.skip-client-san-verification", "peer-skip-client-san-verification"),
    ("socket-options.reuse-port", "socket-reuse-port"),
    ("socket-options.reuse-address", "socket-reuse-address"),
];

/// Sections in which a key that nobody reads could leave a door open: there an unknown one ends the start.
const SECURITY_SECTIONS: [&str; 6] = [
    "client-transport-security.",
    "clienttlsinfo.",
    "discovery-config.client.auth.",
    "discovery-config.client.secure.",
    "peer-transport-security.",
    "peertlsinfo.",
];

/// Keys of etcd's that bound what it says to the discovery service; here that is always little.
const WITHOUT_EFFECT: [&str; 2] =
    ["discovery-config.client.max-recv-bytes", "discovery-config.client.max-request-bytes"];

/// Flags whose values etcd does not look at in a file: whatever stands there (etcd's own sample has a value that the flag
/// refuses) means the default.
const UNREAD: [&str; 2] = ["discovery-fallback", "v2-deprecation"];

/// Flags and their values, as texts of the command line.
pub(crate) fn read(bytes: &[u8], notes: &mut Vec<Note>) -> Result<Vec<(&'static Flag, String)>, String> {
    let document = super::yaml::read(bytes).map_err(|error| format!("configuration file: {error}"))?;
    let map = match document {
        Value::Null => return Ok(Vec::new()),
        Value::Mapping(map) => map,
        _ => return Err("configuration file: expected keys and values".to_owned()),
    };
    let mut found = Vec::new();
    read_map("", map, &mut found, notes)?;
    Ok(found)
}

/// Reads a map that stands behind `path`, which ends with a dot unless it is the file itself.
fn read_map(
    path: &str,
    map: Mapping,
    found: &mut Vec<(&'static Flag, String)>,
    notes: &mut Vec<Note>,
) -> Result<(), String> {
    for (key, value) in map {
        let Some(key) = key.as_str() else {
            return Err(format!("configuration file: {path}{key:?}: a key is not a text"));
        };
        let place = format!("{path}{key}");
        let section = format!("{}.", place.to_ascii_lowercase());
        let flag = match path {
            // Upper and lower case are the same, as for etcd.
            "" => find(&key.to_ascii_lowercase()).map(|flag| flag.name),
            _ => NESTED.iter().find(|(name, _)| name.eq_ignore_ascii_case(&place)).map(|(_, flag)| *flag),
        };
        if let Some(flag) = flag {
            add(found, flag, &place, &value)?;
        } else if NESTED.iter().any(|(name, _)| name.starts_with(&section)) {
            match value {
                Value::Null => {}
                Value::Mapping(inner) => read_map(&section, inner, found, notes)?,
                _ => return Err(format!("configuration file: {place}: expected keys and values")),
            }
        } else if SECURITY_SECTIONS.contains(&path) {
            let known: Vec<&str> = NESTED.iter().filter_map(|(name, _)| name.strip_prefix(path)).collect();
            return Err(format!(
                "configuration file: {place}: unknown key in a section about security. Correct or remove it; the keys are {}",
                known.join(", ")
            ));
        } else if WITHOUT_EFFECT.iter().any(|name| name.eq_ignore_ascii_case(&place)) {
            notes.push(Note::information("accepted for etcd's sake, without effect", place));
        } else {
            notes.push(Note::warning("unknown key in the configuration file", place));
        }
    }
    Ok(())
}

fn add(found: &mut Vec<(&'static Flag, String)>, name: &str, place: &str, value: &Value) -> Result<(), String> {
    let flag = find_setting(name).expect("a setting of the table");
    let wrong = |expected: &str| format!("configuration file: {place}: expected {expected}");
    let text = match value {
        Value::Null => return Ok(()),
        _ if UNREAD.contains(&name) => flag.default.to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Number(value) if flag.kind == Kind::Duration => {
            format!("{}ns", value.as_i64().ok_or_else(|| wrong("whole nanoseconds"))?)
        }
        // YAML writes large numbers as 1e9, too.
        Value::Number(value) => match value.as_f64() {
            Some(number) if value.is_f64() && number.fract() == 0.0 => format!("{number:.0}"),
            _ => value.to_string(),
        },
        Value::String(text) if text.is_empty() => return Ok(()),
        Value::String(_) if flag.kind == Kind::Duration => return Err(wrong("whole nanoseconds, not a text")),
        Value::String(text) if flag.kind == Kind::Bool => {
            switch(text).map_or_else(|| text.clone(), |on| on.to_string())
        }
        Value::String(text) => text.clone(),
        Value::Sequence(items) => {
            let texts: Option<Vec<&str>> = items.iter().map(Value::as_str).collect();
            let texts = texts.ok_or_else(|| wrong("a list of texts"))?;
            // Its parts would be taken for names of their own.
            if flag.section == Section::Security && texts.iter().any(|text| text.contains(',')) {
                return Err(wrong("a list of texts without commas"));
            }
            if texts.is_empty() {
                return Ok(());
            }
            texts.join(",")
        }
        Value::Mapping(map) if name == "feature-gates" => {
            let mut pairs = Vec::new();
            for (gate, on) in map {
                let (Some(gate), Some(on)) = (gate.as_str(), on.as_bool()) else {
                    return Err(wrong("names with true or false"));
                };
                pairs.push(format!("{gate}={on}"));
            }
            pairs.join(",")
        }
        _ => return Err(wrong("a single value")),
    };
    // Some settings have two keys.
    if found.iter().any(|(known, earlier)| known.name == name && *earlier != text) {
        return Err(format!(
            "configuration file: {place}: this setting is also given elsewhere in the file, with another value"
        ));
    }
    found.push((flag, text));
    Ok(())
}

/// The words for true and false that YAML 1.1 has beside these two, and etcd reads.
fn switch(word: &str) -> Option<bool> {
    let is_one_of = |words: &[&str]| {
        let capitalized = |known: &str| known[..1].to_uppercase() + &known[1..];
        words.iter().any(|known| word == *known || word == capitalized(known) || word == known.to_uppercase())
    };
    match word {
        _ if is_one_of(&["y", "yes", "on"]) => Some(true),
        _ if is_one_of(&["n", "no", "off"]) => Some(false),
        _ => None,
    }
}
