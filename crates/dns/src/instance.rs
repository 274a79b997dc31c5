//! Reads an instance of a service from its key and value. The DNS server and `quorate ctl render` both go by this module.
//!
//! A value has one of two forms: `{"Addr": "HOST:PORT"}`, which `quorate ctl register` and Go's `naming/endpoints` write, or a record
//! of CoreDNS's etcd plugin. Clients choose keys and values, so only checked names and addresses leave this module.

use serde::Deserialize;
use serde_json::{Map, Value};
use std::fmt;
use std::net::IpAddr;

/// The longest label of a domain name, and the longest name, in bytes of text.
const LABEL_BYTES_MAX: usize = 63;
const NAME_BYTES_MAX: usize = 253;
/// The largest value that is read as an instance.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The longest text of a record.
const TEXT_BYTES_MAX: usize = 4 << 10;
/// The most tags of an instance.
pub const TAGS_MAX: usize = 64;

/// The host of an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    /// An IPv4 or IPv6 address.
    Address(IpAddr),
    /// A domain name in lower case, without a dot at its end.
    Name(String),
}

/// An instance of a service. All fields but `host`, `port`, `metadata` and `tags` come only from CoreDNS's form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    /// The host. A record that holds only a text has none.
    pub host: Option<Host>,
    /// The port, or 0 if the value names none.
    pub port: u16,
    /// The value's `Metadata`, or null.
    pub metadata: Value,
    /// The value's `Tags`.
    pub tags: Vec<String>,
    /// The priority of its SRV or MX record, or 0 for the default.
    pub priority: u16,
    /// The weight of its SRV record, or 0 for the default.
    pub weight: u16,
    /// The text of its TXT record. It has none if this is empty.
    pub text: String,
    /// Whether the host receives mail, and so has an MX record.
    pub is_mail: bool,
    /// The seconds for which resolvers may keep its records, or 0 for the default.
    pub ttl_s: u32,
}

/// The reason why a value is no instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The value has neither form.
    #[error(r#"its value is not JSON like {{"Addr":"10.0.0.7:80"}} or {{"host":"10.0.0.7","port":80}}"#)]
    Form,
    /// The host or the port is wrong.
    #[error("its address is not HOST or HOST:PORT, with an IP address or a domain name as the host")]
    Address,
    /// The host stands for all addresses of a machine.
    #[error("its address is one to listen on, such as 0.0.0.0, at which no client reaches it")]
    Wildcard,
    /// The value is too large.
    #[error("its value is larger than 64 KiB, or its text than 4 KiB")]
    TooLarge,
}

/// Both forms of a value.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Stored {
    addr: String,
    metadata: Value,
    tags: Value,
    host: String,
    port: u16,
    priority: u16,
    weight: u16,
    text: String,
    mail: bool,
    ttl: u32,
}

impl Instance {
    /// Reads a key's value.
    ///
    /// # Errors
    /// The value is no instance.
    pub fn parse(value: &[u8]) -> Result<Self, Malformed> {
        if value.len() > VALUE_BYTES_MAX {
            return Err(Malformed::TooLarge);
        }

        // Go reads the names of fields in any letter case, and takes null for a missing value.
        let fields: Map<String, Value> = serde_json::from_slice(value).map_err(|_| Malformed::Form)?;
        let given = fields.into_iter().filter(|(_, value)| !value.is_null());
        let fields = given.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
        let stored = Stored::deserialize(Value::Object(fields)).map_err(|_| Malformed::Form)?;
        if stored.text.len() > TEXT_BYTES_MAX {
            return Err(Malformed::TooLarge);
        }

        let (host, port) = if !stored.addr.is_empty() {
            let (host, port) = parse_address(&stored.addr).ok_or(Malformed::Address)?;
            (Some(host), port)
        } else if !stored.host.is_empty() {
            (Some(Host::parse(&stored.host).ok_or(Malformed::Address)?), stored.port)
        } else if !stored.text.is_empty() {
            (None, 0)
        } else {
            return Err(Malformed::Form);
        };

        // A record of CoreDNS without a port may block a name with such an address.
        if host.as_ref().is_some_and(Host::is_wildcard) && (port != 0 || !stored.addr.is_empty()) {
            return Err(Malformed::Wildcard);
        }

        let tags = tags_of(&stored.tags).map(str::to_owned).collect();
        let Stored { metadata, priority, weight, text, mail, ttl, .. } = stored;
        Ok(Self { host, port, metadata, tags, priority, weight, text, is_mail: mail, ttl_s: ttl })
    }
}

impl Host {
    /// Returns whether this is `0.0.0.0` or `::`.
    pub fn is_wildcard(&self) -> bool {
        matches!(self, Self::Address(address) if address.is_unspecified())
    }

    /// Reads an IP address or a domain name.
    pub fn parse(text: &str) -> Option<Self> {
        if let Ok(address) = text.parse::<IpAddr>() {
            return Some(Self::Address(address.to_canonical()));
        }

        let name = text.strip_suffix('.').unwrap_or(text);
        let is_label = |label: &str| (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(is_label_byte);
        // A name that ends in a number is a mistyped IPv4 address.
        let is_numeric = name.rsplit('.').next()?.bytes().all(|byte| byte.is_ascii_digit());
        let is_name = name.len() <= NAME_BYTES_MAX && name.split('.').all(is_label) && !is_numeric;
        is_name.then(|| Self::Name(name.to_ascii_lowercase()))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(out),
            Self::Name(name) => name.fmt(out),
        }
    }
}

/// Reads `HOST`, `HOST:PORT` or `[IPV6]:PORT`, also as a part of a URL. The port is 0 if the text implies none.
pub fn parse_address(text: &str) -> Option<(Host, u16)> {
    let (default_port, text) = match text.split_once("://") {
        Some(("http", rest)) => (80, rest.split('/').next()?),
        Some(("https", rest)) => (443, rest.split('/').next()?),
        Some((_, rest)) => (0, rest.split('/').next()?),
        None => (0, text),
    };

    let bracketed = |host: &str| {
        Some(Host::Address(host.strip_prefix('[')?.strip_suffix(']')?.parse::<IpAddr>().ok()?.to_canonical()))
    };
    if let Some(host) = Host::parse(text).or_else(|| bracketed(text)) {
        return Some((host, default_port));
    }

    let (host, port) = text.rsplit_once(':')?;
    let host = if host.contains(':') { bracketed(host)? } else { Host::parse(host)? };
    Some((host, port.parse().ok()?))
}

/// Returns the label of a domain name that stands for a part of a key. Letters become lower case, and every byte that a host name
/// may not hold becomes `-`. A part that is too long is cut, and ends in its checksum.
pub fn label(part: &[u8]) -> String {
    let letter = |&byte: &u8| if is_label_byte(byte) { char::from(byte.to_ascii_lowercase()) } else { '-' };
    if part.len() <= LABEL_BYTES_MAX {
        return part.iter().map(letter).collect();
    }

    let checksum = format!("-{:08x}", crc32c::crc32c(part));
    part[..LABEL_BYTES_MAX - checksum.len()].iter().map(letter).chain(checksum.chars()).collect()
}

/// Returns whether a text can be a tag. A tag needs no quotes in a list or in a configuration.
pub fn is_tag(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| is_label_byte(byte) || b".:/=".contains(&byte))
}

/// Returns the tags in the field `Tags` of a value. Other programs may use that field in other ways, so the rest is ignored.
pub fn tags_of(field: &Value) -> impl Iterator<Item = &str> {
    field.as_array().into_iter().flatten().filter_map(Value::as_str).filter(|tag| is_tag(tag)).take(TAGS_MAX)
}

fn is_label_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(value: &str) -> Result<String, Malformed> {
        Instance::parse(value.as_bytes()).map(|instance| format!("{} {}", instance.host.unwrap(), instance.port))
    }

    #[test]
    fn both_forms_are_read() {
        for (value, expected) in [
            (r#"{"Op":0,"Addr":"10.0.0.7:80","Metadata":null}"#, "10.0.0.7 80"),
            (r#"{"Addr":"[fd00::7]:80"}"#, "fd00::7 80"),
            (r#"{"Addr":"fd00::7"}"#, "fd00::7 0"),
            (r#"{"Addr":"Web.Example.com.:8080"}"#, "web.example.com 8080"),
            (r#"{"Addr":"https://10.0.0.7/api"}"#, "10.0.0.7 443"),
            (r#"{"host":"10.0.0.7","port":80,"group":"a"}"#, "10.0.0.7 80"),
            (r#" {"HOST":"::ffff:10.0.0.7","text":null}"#, "10.0.0.7 0"),
        ] {
            assert_eq!(address(value).as_deref(), Ok(expected), "{value}");
        }
    }

    #[test]
    fn other_values_are_refused() {
        for value in ["", "10.0.0.7:80", "{}", r#"["10.0.0.7"]"#, r#"{"host":"a","port":65536}"#] {
            assert_eq!(address(value), Err(Malformed::Form), "{value}");
        }
        for text in [":80", "a:b", "a:65536", "10.0.0.256:80", "a b:80", "a\\n:80", "a..b", "[a]:80", "fd00::7:80:x"] {
            assert_eq!(address(&format!(r#"{{"Addr":"{text}"}}"#)), Err(Malformed::Address), "{text}");
        }
    }

    #[test]
    fn an_address_to_listen_on_is_no_instance() {
        for text in ["0.0.0.0:80", "0.0.0.0", "[::]:80", "http://[::ffff:0.0.0.0]/"] {
            assert_eq!(address(&format!(r#"{{"Addr":"{text}"}}"#)), Err(Malformed::Wildcard), "{text}");
        }
        assert_eq!(address(r#"{"host":"0.0.0.0","port":80}"#), Err(Malformed::Wildcard));
        assert_eq!(address(r#"{"host":"0.0.0.0"}"#).as_deref(), Ok("0.0.0.0 0"));
    }

    #[test]
    fn any_part_of_a_key_becomes_a_label() {
        assert_eq!(label(b"Host-7"), "host-7");
        assert_eq!(label(b"10.0.0.7:80\n"), "10-0-0-7-80-");

        let [one, other] = [100, 101].map(|length| label(&vec![b'x'; length]));
        assert!(one.len() == LABEL_BYTES_MAX && one != other, "{one} {other}");
    }
}
