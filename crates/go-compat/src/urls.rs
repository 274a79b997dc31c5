//! Parses the URLs in flags. It accepts the same URLs as etcd, and refuses the others with etcd's messages.

use std::net::{IpAddr, Ipv6Addr, ToSocketAddrs};

/// Where a listener binds or a peer is reached.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    /// `http` or `https` (`unix` and `unixs` keep their path in `host`).
    pub scheme: String,
    /// Host name or address, without brackets.
    pub host: String,
    /// The port; 0: any free one.
    pub port: u16,
}

/// Splits a comma separated list of URLs, checks each, sorts and removes repetitions, as etcd does.
pub fn parse_list(text: &str) -> Result<Vec<String>, String> {
    let mut urls = Vec::new();
    for item in text.split(',') {
        let item = item.trim();
        parse(item)?;
        if !urls.iter().any(|known| known == item) {
            urls.push(item.to_owned());
        }
    }
    urls.sort();
    Ok(urls)
}

/// Checks one URL and takes it apart.
pub fn parse(text: &str) -> Result<Address, String> {
    if text.bytes().any(|byte| byte.is_ascii_control()) {
        return Err(format!("parse {text:?}: net/url: invalid control character in URL"));
    }
    let Some((scheme, rest)) = text.split_once(':') else {
        return Err(format!("URL scheme must be http, https, unix, or unixs: {text}"));
    };
    if scheme.is_empty() {
        return Err(format!("parse {text:?}: missing protocol scheme"));
    }
    let is_scheme = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
    if !scheme.as_bytes()[0].is_ascii_alphabetic() || !scheme.bytes().all(is_scheme) {
        return Err(format!("parse {text:?}: first path segment in URL cannot contain colon"));
    }
    let scheme = scheme.to_ascii_lowercase();
    let authority_and_path = rest.strip_prefix("//");
    match scheme.as_str() {
        "http" | "https" => {
            let no_port = || format!("URL address does not have the form \"host:port\": {text}");
            let rest = authority_and_path.ok_or_else(no_port)?;
            let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
            let authority = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
            check_host(authority).map_err(|reason| format!("parse {text:?}: {reason}"))?;
            let (host, port) = split_host_port(authority).ok_or_else(no_port)?;
            if path.starts_with('/') {
                return Err(format!("URL must not contain a path: {text}"));
            }
            let port = match port {
                "" => 0,
                port => port.parse().map_err(|_| format!("address {port}: invalid port in URL: {text}"))?,
            };
            Ok(Address { scheme, host: host.to_owned(), port })
        }
        "unix" | "unixs" => Ok(Address { scheme, host: authority_and_path.unwrap_or(rest).to_owned(), port: 0 }),
        _ => Err(format!("URL scheme must be http, https, unix, or unixs: {text}")),
    }
}

/// Returns whether two lists of URLs are equal by etcd's rules: an IP address may have several spellings, and a name equals
/// the address that it resolves to. Names are resolved only if the texts differ.
pub fn are_equal(left: &[String], right: &[String]) -> bool {
    are_equal_by(left, right, &|host| {
        let found = (host, 0).to_socket_addrs().ok()?;
        found.map(|address| address.ip()).min()
    })
}

fn are_equal_by(left: &[String], right: &[String], look_up: &dyn Fn(&str) -> Option<IpAddr>) -> bool {
    let addresses = |urls: &[String], resolved: bool| {
        let mut addresses: Vec<Address> = urls.iter().filter_map(|url| parse(url).ok()).collect();
        for parsed in addresses.iter_mut().filter(|parsed| !parsed.is_unix()) {
            let address = parsed.host.parse().ok().or_else(|| look_up(&parsed.host).filter(|_| resolved));
            parsed.host = address.map_or_else(|| parsed.host.to_ascii_lowercase(), |address| address.to_string());
        }
        addresses.sort();
        addresses
    };
    left == right
        || left.len() == right.len()
            && [false, true].iter().any(|&resolved| addresses(left, resolved) == addresses(right, resolved))
}

/// Reads an endpoint as etcd's clients do: a scheme says whether there is TLS; without one, `is_encrypted` does.
pub fn parse_endpoint(text: &str, is_encrypted: bool) -> Result<Address, String> {
    let text = text.trim().trim_end_matches('/');
    if text.is_empty() {
        return Err("an empty endpoint".to_owned());
    }
    let mut address = match text.contains("://") || text.starts_with("unix") {
        true => parse(text)?,
        false => parse(&format!("{}://{text}", if is_encrypted { "https" } else { "http" }))?,
    };
    if !address.is_unix() {
        // A name from a DNS record ends with a dot, which the names in certificates lack.
        address.host.truncate(address.host.trim_end_matches('.').len());
    }
    Ok(address)
}

/// What is wrong with a host and its port, in Go's words.
fn check_host(authority: &str) -> Result<(), String> {
    let port_at = match authority.rfind('[') {
        Some(0) => authority.rfind(']').ok_or("missing ']' in host")? + 1,
        Some(_) => return Err("invalid IP-literal".to_owned()),
        None => authority.find(':').unwrap_or(authority.len()),
    };
    let (host, port) = authority.split_at(port_at);
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    if !port.is_empty() && !port.strip_prefix(':').is_some_and(is_port) {
        return Err(format!("invalid port {port:?} after host"));
    }
    // Only the zone behind an address's `%25` is written with escapes.
    let (host, in_brackets) = host.strip_prefix('[').map_or((host, false), |host| (host.trim_end_matches(']'), true));
    let host = host.split("%25").next().unwrap_or_default();
    let is_wrong =
        |letter: char| letter.is_ascii() && !letter.is_ascii_alphanumeric() && !HOST_PUNCTUATION.contains(letter);
    if let Some(at) = host.find(is_wrong) {
        return Err(match host[at..].starts_with('%') {
            true => format!("invalid URL escape {:?}", host.get(at..at + 3).unwrap_or(&host[at..])),
            false => format!("invalid character {:?} in host name", &host[at..=at]),
        });
    }
    if in_brackets && host.parse::<Ipv6Addr>().is_err() {
        return Err(format!("invalid host: ParseAddr({host:?}): unable to parse IP"));
    }
    Ok(())
}

/// The characters that a host may contain besides letters and digits.
const HOST_PUNCTUATION: &str = "-_.~!$&'()*+,;=:[]<>\"";

fn split_host_port(authority: &str) -> Option<(&str, &str)> {
    if let Some(rest) = authority.strip_prefix('[') {
        let (host, after) = rest.split_once(']')?;
        return Some((host, after.strip_prefix(':')?));
    }
    let (host, port) = authority.rsplit_once(':')?;
    (!host.contains(':')).then_some((host, port))
}

/// The host without brackets, and the port, of `host:port`.
pub fn host_and_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    Some((host.trim_start_matches('[').trim_end_matches(']'), port.parse().ok()?))
}

impl Address {
    /// Whether its scheme asks for TLS.
    pub fn is_encrypted(&self) -> bool {
        matches!(self.scheme.as_str(), "https" | "unixs")
    }

    /// Whether `host` is the path of a unix socket.
    pub fn is_unix(&self) -> bool {
        self.scheme.starts_with("unix")
    }

    /// Whether both are one socket, encrypted or not.
    pub fn is_same_socket(&self, other: &Self) -> bool {
        self.is_unix() == other.is_unix() && (&self.host, self.port) == (&other.host, other.port)
    }

    /// Whether it may be bound: an address, `localhost`, nothing for all interfaces, or a unix socket.
    pub fn is_bindable(&self) -> bool {
        self.is_unix() || self.host.is_empty() || self.host == "localhost" || self.host.parse::<IpAddr>().is_ok()
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { scheme, host, port } = self;
        if self.is_unix() {
            write!(formatter, "{scheme}://{host}")
        } else if host.contains(':') {
            write!(formatter, "{scheme}://[{host}]:{port}")
        } else {
            write!(formatter, "{scheme}://{host}:{port}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_equal_that_lead_to_the_same_place() {
        let equal = |left: &str, right: &str| {
            let list = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
            let look_up = |host: &str| (host == "here").then(|| "10.0.0.1".parse().expect("an address"));
            are_equal_by(&list(left), &list(right), &look_up)
        };
        assert!(equal("http://[fd00:0::1]:1", "http://[FD00::1]:1") && equal("http://HERE:1", "http://here:1"));
        assert!(equal("http://here:1,http://b:1", "http://b:1,http://10.0.0.1:1"));
        assert!(!equal("http://here:1", "http://10.0.0.1:2") && !equal("http://here:1", "https://10.0.0.1:1"));
        assert!(!equal("http://there:1", "http://10.0.0.1:1") && !equal("http://a:1", "http://a:1,http://b:1"));
    }

    #[test]
    fn no_member_is_looked_for_at_what_is_no_address() {
        for good in
            ["http://a:1", "HTTP://a:1", "http://[::1]:1", "http://[fe80::1%25eth0]:1", "http://\u{e9}:1", "http://:1"]
        {
            assert!(parse(good).is_ok(), "{good}");
        }
        for (text, want) in [
            ("http://a", "URL address does not have the form \"host:port\": http://a"),
            ("http://[::1]", "URL address does not have the form \"host:port\": http://[::1]"),
            ("http://a:1:2", "parse \"http://a:1:2\": invalid port \":1:2\" after host"),
            // A list where one URL is expected: a cluster that took it would never find that member.
            ("http://a:1,http://b:1", "parse \"http://a:1,http://b:1\": invalid port \":1,http:\" after host"),
            ("http://::1:1", "parse \"http://::1:1\": invalid port \"::1:1\" after host"),
            ("http://[::1:1", "parse \"http://[::1:1\": missing ']' in host"),
            ("http://a[::1]:1", "parse \"http://a[::1]:1\": invalid IP-literal"),
            ("http://[a]:1", "parse \"http://[a]:1\": invalid host: ParseAddr(\"a\"): unable to parse IP"),
            ("http:a:1", "URL address does not have the form \"host:port\": http:a:1"),
            ("http://a:b", "parse \"http://a:b\": invalid port \":b\" after host"),
            ("http://a:-1", "parse \"http://a:-1\": invalid port \":-1\" after host"),
            ("http://a:1%", "parse \"http://a:1%\": invalid port \":1%\" after host"),
            ("http://[::1]1", "parse \"http://[::1]1\": invalid port \"1\" after host"),
            ("http://a b:1", "parse \"http://a b:1\": invalid character \" \" in host name"),
            ("http://%41:1", "parse \"http://%41:1\": invalid URL escape \"%41\""),
            ("http://a:1/x", "URL must not contain a path: http://a:1/x"),
        ] {
            assert_eq!(parse(text), Err(want.to_owned()));
        }
    }

    #[test]
    fn endpoints_are_read_as_clients_read_them() {
        for (text, is_encrypted, expected) in [
            ("127.0.0.1:2379", false, "http://127.0.0.1:2379"),
            (" a.example.com.:1/", true, "https://a.example.com:1"),
            ("http://a:1", true, "http://a:1"),
            ("https://[::1]:2", false, "https://[::1]:2"),
            ("unix:///run/x.sock", true, "unix:///run/x.sock"),
        ] {
            assert_eq!(parse_endpoint(text, is_encrypted).map(|address| address.to_string()).as_deref(), Ok(expected));
        }
        for wrong in ["", "a", "ftp://a:1", "http://a:x"] {
            assert!(parse_endpoint(wrong, false).is_err(), "{wrong}");
        }
    }
}
