//! One call as the audit log records it, and its line of JSON. An event has no field that could hold a value or a password.

use bytes::Bytes;
use quorate_go_compat::{escape, lease_text};
use quorate_store::kv::range::KeyRange;
use std::io::Write;
use std::net::IpAddr;

/// A longer key, name or error is cut.
const TEXT_BYTES_MAX: usize = 1_024;
/// A line takes no further keys when it has reached this length.
const LINE_BYTES_MAX: usize = 64 << 10;
/// The same for a call that was refused.
const REFUSAL_BYTES_MAX: usize = 4 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Read,
    Write,
    Admin,
    Login,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
            Self::Login => "login",
        }
    }
}

/// How a call ended, with the text of its error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    Done,
    Refused(&'a str),
    /// The client left, or the cluster did not answer in time. A change may still have been made.
    Unknown(&'a str),
}

/// A key or a range that a call names.
#[derive(Debug)]
pub struct KeyUse {
    pub operation: &'static str,
    pub key: Bytes,
    pub range_end: Bytes,
    /// The lease that a put attaches the key to, or 0.
    pub lease: i64,
    /// The number of keys that a deletion removed, if that is known.
    pub deleted: Option<i64>,
}

impl KeyUse {
    pub fn new(operation: &'static str, key: Bytes, range_end: Bytes) -> Self {
        Self { operation, key, range_end, lease: 0, deleted: None }
    }

    pub(super) fn range(&self) -> KeyRange {
        KeyRange::new(self.key.clone(), self.range_end.clone())
    }

    pub fn is_read(&self) -> bool {
        matches!(self.operation, "get" | "compare")
    }
}

#[derive(Debug)]
pub struct Event<'a> {
    pub kind: Kind,
    pub api: &'static str,
    /// One of our own names, never text from a client.
    pub method: &'a str,
    pub outcome: Outcome<'a>,
    /// The id of the connection, or 0 for a call through the peer port.
    pub connection: u64,
    pub address: &'a str,
    pub ip: Option<IpAddr>,
    pub user: Option<&'a str>,
    /// Whether the call has sent a command to the cluster.
    pub has_proposed: bool,
    pub keys: Vec<KeyUse>,
    /// What the call names besides keys, such as a lease or a role.
    pub subjects: Vec<(&'static str, String)>,
    /// Whether the comparisons of a transaction held.
    pub succeeded: Option<bool>,
    /// The store's revision after a change, or 0. In the v2 API it is the index.
    pub revision: i64,
}

impl<'a> Event<'a> {
    pub fn new(kind: Kind, api: &'static str, method: &'a str, outcome: Outcome<'a>) -> Self {
        let (keys, subjects) = (Vec::new(), Vec::new());
        Self {
            kind,
            api,
            method,
            outcome,
            connection: 0,
            address: "",
            ip: None,
            user: None,
            has_proposed: false,
            keys,
            subjects,
            succeeded: None,
            revision: 0,
        }
    }

    pub(super) fn is_refused(&self) -> bool {
        matches!(self.outcome, Outcome::Refused(_))
    }

    /// Returns whether the call was refused, or ended before it had a user or had proposed anything. Anybody can cause such calls.
    pub(super) fn is_unprivileged_failure(&self) -> bool {
        match self.outcome {
            Outcome::Done => false,
            Outcome::Refused(_) => true,
            Outcome::Unknown(_) => self.user.is_none() && !self.has_proposed,
        }
    }

    /// Returns the fields of the line that follow its sequence number, time and member. Each begins with a comma.
    pub(super) fn fields(&self) -> Vec<u8> {
        let mut line = Vec::with_capacity(256);
        let _ = write!(line, ",\"connection\":\"{:x}\"", self.connection);
        put_text(&mut line, "address", self.address.as_bytes());
        put_text(&mut line, "user", self.user.unwrap_or_default().as_bytes());
        put_word(&mut line, "api", self.api.as_bytes());
        put_word(&mut line, "method", self.method.as_bytes());
        put_word(&mut line, "kind", self.kind.name().as_bytes());

        self.subjects.iter().for_each(|(name, text)| put_text(&mut line, name, text.as_bytes()));
        self.put_keys(&mut line);
        if let Some(succeeded) = self.succeeded {
            let _ = write!(line, ",\"succeeded\":{succeeded}");
        }

        let (outcome, error) = match self.outcome {
            Outcome::Done => ("ok", None),
            Outcome::Refused(error) => ("refused", Some(error)),
            Outcome::Unknown(error) => ("unknown", Some(error)),
        };
        put_word(&mut line, "outcome", outcome.as_bytes());
        error.iter().for_each(|error| put_text(&mut line, "error", error.as_bytes()));
        if self.revision != 0 {
            line.extend_from_slice(b",\"revision\":");
            line.extend_from_slice(itoa::Buffer::new().format(self.revision).as_bytes());
        }
        line
    }

    fn put_keys(&self, line: &mut Vec<u8>) {
        let bytes_max = if self.is_unprivileged_failure() { REFUSAL_BYTES_MAX } else { LINE_BYTES_MAX };
        let mut written = 0;
        for key in &self.keys {
            if line.len() >= bytes_max {
                break;
            }
            line.extend_from_slice(if written == 0 { b",\"keys\":[{\"op\":\"" } else { b",{\"op\":\"" });
            line.extend_from_slice(key.operation.as_bytes());
            line.push(b'"');

            put_text(line, "key", &key.key);
            if !key.range_end.is_empty() {
                put_text(line, "range_end", &key.range_end);
            }
            if key.lease != 0 {
                put_text(line, "lease", lease_text(key.lease).as_bytes());
            }
            if let Some(deleted) = key.deleted {
                let _ = write!(line, ",\"deleted\":{deleted}");
            }
            line.push(b'}');
            written += 1;
        }

        if written > 0 {
            line.push(b']');
        }
        if written < self.keys.len() {
            let _ = write!(line, ",\"keys_omitted\":{}", self.keys.len() - written);
        }
    }
}

/// Appends a field whose text needs no escapes.
#[inline]
fn put_word(line: &mut Vec<u8>, name: &str, word: &[u8]) {
    line.extend_from_slice(b",\"");
    line.extend_from_slice(name.as_bytes());
    line.extend_from_slice(b"\":\"");
    line.extend_from_slice(word);
    line.push(b'"');
}

/// Appends a field. Bytes that are not printable text become escapes, so that they stay harmless after a reader has decoded the JSON.
pub(super) fn put_text(line: &mut Vec<u8>, name: &str, text: &[u8]) {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\');
    if text.len() <= TEXT_BYTES_MAX && text.iter().all(is_plain) {
        return put_word(line, name, text);
    }

    let _ = write!(line, ",\"{name}\":");
    let rest = if text.len() > TEXT_BYTES_MAX { "..." } else { "" };
    let _ = serde_json::to_writer(line, &(escape(&text[..text.len().min(TEXT_BYTES_MAX)]) + rest));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_bounded_json_whatever_its_names_hold() {
        let long = || KeyUse::new("put", vec![0xff; 100_000].into(), Bytes::new());
        let keys = std::iter::repeat_with(long).take(1_000).collect();
        let event = Event { user: Some("a\"\n\x1b[2J"), keys, ..Event::new(Kind::Write, "grpc", "Txn", Outcome::Done) };

        let line = [b"{\"seq\":1", &event.fields()[..], b"}"].concat();
        assert!(line.len() < 2 * LINE_BYTES_MAX);
        let parsed: serde_json::Value = serde_json::from_slice(&line).unwrap();
        assert_eq!(parsed["user"], r#"a\"\n\x1b[2J"#);
        assert_eq!(parsed["keys"].as_array().unwrap().len() as u64 + parsed["keys_omitted"].as_u64().unwrap(), 1_000);
    }
}
