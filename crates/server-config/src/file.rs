//! The configuration file: YAML or JSON with etcd's key names; durations are whole nanoseconds, empty values count as
//! not given.

use super::enforced::UNKNOWN_KEY;
use super::flag_values::Note;
use super::retired::{self, RetiredSetting};
use super::table::{Flag, Kind, Section, find, find_setting};
use super::value::check;
use quorate_go_compat::user_file;
use quorate_yaml::{Content, Dialect, Error as FileError, Node};
use serde_json::Value;
use std::collections::BTreeMap;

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
    // The names of etcd's Go fields that have no key of their own.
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

/// The sections in which an unknown key stops the start, because ignoring it could weaken security.
const SECURITY_SECTIONS: [&str; 6] = [
    "client-transport-security.",
    "clienttlsinfo.",
    "discovery-config.client.auth.",
    "discovery-config.client.secure.",
    "peer-transport-security.",
    "peertlsinfo.",
];

/// etcd's size limits for messages to and from the discovery service. Quorate ignores them, since these messages are small.
const WITHOUT_EFFECT: [&str; 2] =
    ["discovery-config.client.max-recv-bytes", "discovery-config.client.max-request-bytes"];

/// Flags whose values etcd ignores in a file. Any value means the default, since etcd's own sample has one that the flag
/// refuses.
const IGNORED_VALUES: [&str; 2] = ["discovery-fallback", "v2-deprecation"];

/// Returns the key of a flag with its sections, if it belongs in one.
pub(crate) fn nested_key(flag: &str) -> Option<&'static str> {
    let mut keys = NESTED.iter().filter(|(_, name)| *name == flag).map(|(key, _)| *key);
    keys.find(|key| !key.contains("tlsinfo."))
}

/// A value of a flag, and where the file gives it.
struct Setting {
    flag: &'static Flag,
    text: String,
    /// The key with its sections, in lower case.
    key_path: String,
    line: usize,
}

/// Flags and their checked values, as texts of the command line. Settings of older releases go into `retired`.
pub(crate) fn read(
    bytes: &[u8],
    retired: &mut Vec<RetiredSetting>,
    notes: &mut Vec<Note>,
) -> Result<Vec<(&'static Flag, String)>, String> {
    let found = read_settings(bytes, retired, notes).map_err(|error| format!("configuration file: {error}"))?;
    Ok(found.into_iter().map(|setting| (setting.flag, setting.text)).collect())
}

fn read_settings(
    bytes: &[u8],
    retired: &mut Vec<RetiredSetting>,
    notes: &mut Vec<Note>,
) -> Result<Vec<Setting>, FileError> {
    let text = user_file::text(bytes).map_err(|error| FileError::new(error.line, error.to_string()))?;
    let document = quorate_yaml::read(&text, Dialect::Etcd)?;
    for repeat in &document.repeats {
        if repeat.key.ends_with(b"-transport-security") {
            let reason = format!(
                "this section replaces all of the one in line {}, with its checks. Merge the two",
                repeat.earlier_line
            );
            return Err(FileError::new(repeat.line, reason));
        }
        notes.push(repeated(String::from_utf8_lossy(&repeat.key).into_owned(), repeat.earlier_line, repeat.line));
    }
    if let Some(line) = document.rest_line {
        let text = "a second document begins in the configuration file. As in etcd, it is ignored";
        notes.push(Note::warning(text, format!("line {line}")));
    }

    let (mut found, mut current) = (Vec::new(), BTreeMap::new());
    for (key, node) in by_key(document.entries()?) {
        match retired_setting(&key, &node.value()) {
            Some(setting) => retired.push(setting),
            None => drop(current.insert(key, node)),
        }
    }
    read_map("", current, &mut found, notes)?;

    for Setting { flag, text, key_path, line } in &found {
        check(flag, text).map_err(|reason| FileError::new(*line, format!("{key_path}: {reason}")))?;
    }
    notes.extend(misplaced_tls_keys(&found));
    Ok(found)
}

fn by_key(entries: &[(impl AsRef<[u8]>, Node)]) -> BTreeMap<String, &Node> {
    entries.iter().map(|(key, node)| (String::from_utf8_lossy(key.as_ref()).into_owned(), node)).collect()
}

/// Warns of TLS keys beside their section. Such a file was probably written for etcd, where they have no effect.
fn misplaced_tls_keys(found: &[Setting]) -> impl Iterator<Item = Note> {
    let is_misplaced = |setting: &&Setting| {
        let sections =
            NESTED.iter().filter(|(_, flag)| *flag == setting.key_path).filter_map(|(name, _)| name.split_once('.'));
        let mut sections =
            sections.map(|(section, _)| section).filter(|section| section.ends_with("-transport-security"));
        sections.any(|section| found.iter().any(|other| other.key_path.starts_with(section)))
    };
    let text =
        "etcd ignores this key outside its section, but Quorate applies it. Move it into the section, or remove it";
    found.iter().filter(is_misplaced).map(|setting| Note::warning(text, setting.key_path.clone()))
}

/// Returns the setting of a top-level key, if its name or its value is retired.
fn retired_setting(key: &str, value: &Value) -> Option<RetiredSetting> {
    let name = key.to_ascii_lowercase();
    let flag = Flag { name: "", kind: retired::kind_of(&name)?, ..*find("name")? };
    match text_of(&flag, value) {
        Ok(Some(text)) => RetiredSetting::of(&name, &text, key.to_owned()),
        _ if find(&name).is_some() => None,
        Ok(None) => Some(RetiredSetting::empty(key.to_owned())),
        Err(_) => RetiredSetting::of(&name, value.as_str().unwrap_or_default(), key.to_owned()),
    }
}

fn repeated(key: String, ignored_line: usize, line: usize) -> Note {
    let text = format!(
        "repeated key in the configuration file: the value in line {line} replaces the whole value in line {ignored_line}"
    );
    Note::warning(&text, key)
}

/// Reads the map at `path`, which is empty for the top level and otherwise ends with a dot.
fn read_map(
    path: &str,
    map: BTreeMap<String, &Node>,
    found: &mut Vec<Setting>,
    notes: &mut Vec<Note>,
) -> Result<(), FileError> {
    for (key, node) in map {
        let key_path = format!("{path}{key}");
        let wrong = |reason: &str| FileError::new(node.line, format!("{key_path}: {reason}"));
        let section = format!("{}.", key_path.to_ascii_lowercase());
        let name = match path {
            // Keys are case-insensitive, as in etcd.
            "" => find(&key.to_ascii_lowercase()).map(|flag| flag.name),
            _ => NESTED.iter().find(|(name, _)| name.eq_ignore_ascii_case(&key_path)).map(|(_, flag)| *flag),
        };

        if let Some(name) = name {
            let flag = find_setting(name).expect("a setting of the table");
            if let Some(text) = text_of(flag, &node.value()).map_err(|kind| wrong(&format!("expected {kind}")))? {
                add(found, Setting { flag, text, key_path: key_path.to_ascii_lowercase(), line: node.line }, notes)?;
            }
        } else if NESTED.iter().any(|(name, _)| name.starts_with(&section)) {
            match &node.content {
                Content::Map(inner) => read_map(&section, by_key(inner), found, notes)?,
                _ if node.value().is_null() => {}
                _ => return Err(wrong("expected keys and values")),
            }
        } else if asks_for_nothing(&key, &node.value()) {
            notes.push(Note::warning("ignored an unknown key in the configuration file, which sets nothing", key_path));
        } else if SECURITY_SECTIONS.contains(&path) {
            let known: Vec<&str> = NESTED.iter().filter_map(|(name, _)| name.strip_prefix(path)).collect();
            return Err(wrong(&format!(
                "unknown key in a section about security. Correct or remove it; the keys are {}",
                known.join(", ")
            )));
        } else if WITHOUT_EFFECT.iter().any(|name| name.eq_ignore_ascii_case(&key_path)) {
            notes.push(Note::information("accepted for etcd's sake, without effect", key_path));
        } else {
            notes.push(Note::warning(UNKNOWN_KEY, key_path));
        }
    }
    Ok(())
}

/// Returns whether a key is empty or switched off, so that no protection is lost with it. Only an API is protected by being off.
fn asks_for_nothing(key: &str, value: &Value) -> bool {
    let is_off = *value == false || value.as_str().and_then(parse_yaml_bool) == Some(false);
    value.is_null() || *value == "" || is_off && !key.starts_with("enable")
}

fn add(found: &mut Vec<Setting>, setting: Setting, notes: &mut Vec<Note>) -> Result<(), FileError> {
    // Of keys that differ only in case, etcd takes the last in the order of their bytes, in which they are read.
    if let Some(index) = found.iter().position(|known| known.key_path == setting.key_path) {
        let ignored = found.remove(index);
        notes.push(repeated(ignored.key_path, ignored.line, setting.line));
    }

    // Some settings have two keys.
    if let Some(other) = found.iter().find(|known| known.flag.name == setting.flag.name && known.text != setting.text) {
        let reason = format!(
            "{}: this setting is also given elsewhere in the file, in line {}, with another value",
            setting.key_path, other.line
        );
        return Err(FileError::new(setting.line, reason));
    }
    found.push(setting);
    Ok(())
}

/// Returns a value as a text of the command line, or `None` if it is empty. The error is the kind that was expected.
fn text_of(flag: &Flag, value: &Value) -> Result<Option<String>, &'static str> {
    Ok(Some(match value {
        Value::Null => return Ok(None),
        _ if IGNORED_VALUES.contains(&flag.name) => flag.default.to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Number(value) if flag.kind == Kind::Duration => {
            format!("{}ns", value.as_i64().ok_or("whole nanoseconds")?)
        }
        // YAML writes large numbers as 1e9, too.
        Value::Number(value) => match value.as_f64() {
            Some(number) if value.is_f64() && number.fract() == 0.0 => format!("{number:.0}"),
            _ => value.to_string(),
        },
        Value::String(text) if text.is_empty() => return Ok(None),
        Value::String(_) if flag.kind == Kind::Duration => return Err("whole nanoseconds, not a text"),
        Value::String(text) if flag.kind == Kind::Bool => {
            parse_yaml_bool(text).map_or_else(|| text.clone(), |on| on.to_string())
        }
        Value::String(text) => text.clone(),
        Value::Array(items) if items.is_empty() => return Ok(None),
        Value::Array(items) => {
            let texts: Vec<&str> = items.iter().map(Value::as_str).collect::<Option<_>>().ok_or("a list of texts")?;
            // The list is joined with commas, so an item with a comma would become several names.
            if flag.section == Section::Security && texts.iter().any(|text| text.contains(',')) {
                return Err("a list of texts without commas");
            }
            texts.join(",")
        }
        Value::Object(gates) if flag.name == "feature-gates" => {
            let pairs = gates.iter().map(|(gate, value)| match value {
                Value::Bool(on) => Ok(format!("{gate}={on}")),
                _ => Err("names with true or false"),
            });
            pairs.collect::<Result<Vec<_>, _>>()?.join(",")
        }
        Value::Object(_) => return Err("a single value"),
    }))
}

/// Parses the additional words for true and false that YAML 1.1 has and etcd accepts.
fn parse_yaml_bool(word: &str) -> Option<bool> {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(text: &str, notes: &mut Vec<Note>) -> String {
        let found = read(text.as_bytes(), &mut Vec::new(), notes).expect(text);
        Vec::from_iter(found.iter().map(|(flag, text)| format!("{}={text}", flag.name))).join(" ")
    }

    /// The values are those with which etcd 3.7 starts.
    #[test]
    fn a_repeated_key_is_read_as_etcd_reads_it() {
        for (text, expected, key, line, ignored_line) in [
            ("name: a\n# later\nname: b", "name=b", "name", 3, 1),
            ("name: a\nname:", "", "name", 2, 1),
            ("snapshot-count: abc\nsnapshot-count: 77", "snapshot-count=77", "snapshot-count", 2, 1),
            ("{\"name\": \"a\",\n\t\"name\": \"b\"}", "name=b", "name", 2, 1),
            ("name: a\nName: b", "name=a", "name", 1, 2),
            (
                "socket-options:\n  reuse-port: true\nsocket-options:\n  reuse-address: true",
                "socket-reuse-address=true",
                "socket-options",
                3,
                1,
            ),
        ] {
            let mut notes = Vec::new();
            assert_eq!(settings(text, &mut notes), expected, "{text}");
            assert_eq!(notes, [repeated(key.to_owned(), ignored_line, line)], "{text}");
        }
    }

    #[test]
    fn a_second_document_is_not_ignored_in_silence() {
        let mut notes = Vec::new();
        assert_eq!(settings("---\nname: a\n---\n", &mut notes), "name=a");
        assert_eq!(settings("name: a\n---\nname: b", &mut notes), "name=a");
        assert_eq!(Vec::from_iter(notes.iter().map(|note| &note.subject)), ["line 3"]);
    }

    #[test]
    fn utf_16_is_read_in_both_orders() {
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = "\u{feff}name: b\u{fc}ro\r\n".encode_utf16().flat_map(unit).collect();
            let read = |bytes| read(bytes, &mut Vec::new(), &mut Vec::new()).map(|found| found[0].1.clone());
            assert_eq!(read(&bytes).unwrap(), "b\u{fc}ro");
            assert!(read(&bytes[..bytes.len() - 1]).unwrap_err().contains("neither UTF-8"));
        }
    }

    #[test]
    fn a_comment_of_json5_hides_no_setting() {
        for comment in ["// moved\n", "/* moved */\n", "/* moved */ "] {
            for setting in [r#""data-dir": "d""#, r#""data-dir":"d""#, "data-dir: d"] {
                let text = format!("{{\"name\": \"a\",\n{comment}{setting}\n}}");
                assert!(read(text.as_bytes(), &mut Vec::new(), &mut Vec::new()).is_err(), "{text}");
            }
        }
    }

    #[test]
    fn the_syntax_that_etcd_tolerates_is_read() {
        for (text, expected) in [
            ("name: \"a\"# first", "name=a"),
            ("log-outputs: [\n\tstderr\n]# c", "log-outputs=stderr"),
            ("name: \"a !!binary b\"", "name=a !!binary b"),
            (r#"{"//": "a note", "// \"b\"": "is old", "name": "a"}"#, "name=a"),
            ("Bob's note: hi\nname: a", "name=a"),
            ("// name: old\nname: a\nx-notes: {http://a: it's}", "name=a"),
        ] {
            assert_eq!(settings(text, &mut Vec::new()), expected, "{text}");
        }
    }

    #[test]
    fn an_error_names_its_line() {
        for (text, expected) in [
            ("name: a\n\nsnapshot-count: abc\ndata-dir: d", "line 3: snapshot-count: parse error"),
            ("snapshot-count: 1\r\nsnapshot-count: abc\r\n", "line 2: snapshot-count: parse error"),
            ("name: a\nlog-outputs:\n- [b]", "line 2: log-outputs: expected a list of texts"),
            ("peer-transport-security:\n  cert-file: c\n  ca: d", "line 3: peer-transport-security.ca: unknown key"),
            ("name: a\ndata-dir\n\n# more\nwal-dir: w", "line 2: "),
            ("name: a\ndata-dir: {{ dir }}", "line 2: a key must be a text"),
            ("name: \u{fc}\rdata-dir: d\r'snapshot-count': abc", "line 3: snapshot-count: parse error"),
            ("name: a\n# it\u{92}s", "line 2: it has the control character"),
            ("{\"name\": \"//a\",\n\n// moved\n\"data-dir\":\"d\"}", "line 3: YAML has no comments with //"),
            ("# head\n- name: a", "line 2: expected keys and values"),
            ("name: a\ndata-dir: !env DIR", "line 2: the tag"),
        ] {
            let error = read(text.as_bytes(), &mut Vec::new(), &mut Vec::new()).map(drop).expect_err(text);
            assert!(error.starts_with(&format!("configuration file: {expected}")), "{text}: {error}");
        }
    }
}
