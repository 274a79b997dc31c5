//! Log lines as etcdutl writes them: the time, the level, the source location, the message and the fields.
//!
//! They go to standard error, so that standard output has only the result.

use quorate_go_compat::Timestamp;
use serde_json::Value;
use std::time::SystemTime;

/// A line without its time.
fn line(location: &str, text: &str, fields: &[(&str, Value)]) -> String {
    let fields: Vec<String> =
        fields.iter().map(|(name, value)| format!("{}: {}", Value::from(*name), spaced(value))).collect();
    let fields = if fields.is_empty() { String::new() } else { format!("\t{{{}}}", fields.join(", ")) };
    format!("info\t{location}\t{text}{fields}")
}

/// A value with a space after each comma, as in etcdutl's lists.
fn spaced(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(spaced).collect::<Vec<_>>().join(", ")),
        value => value.to_string(),
    }
}

/// Logs a line at the level `info`.
pub(super) fn info(location: &str, text: &str, fields: &[(&str, Value)]) {
    eprintln!("{}\t{}", Timestamp::of(SystemTime::now()).to_seconds(), line(location, text, fields));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_etcdutls() {
        let urls = Value::from(vec!["http://a:1", "http://b:2"]);
        assert_eq!(
            line(
                "membership/cluster.go:408",
                "added member",
                &[("id", "7".into()), ("urls", urls), ("learner", false.into())]
            ),
            "info\tmembership/cluster.go:408\tadded member\t{\"id\": \"7\", \"urls\": [\"http://a:1\", \"http://b:2\"], \
             \"learner\": false}"
        );
    }
}
