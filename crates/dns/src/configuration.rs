//! Reads `/etc/resolv.conf`: the name servers, the search domains and the timeouts.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The port of name servers.
const PORT: u16 = 53;
/// These are the defaults of Go and the C library.
const TIMEOUT_SECONDS: u64 = 5;
const ATTEMPTS: usize = 2;
const DOTS_MIN: usize = 1;
/// Larger values are cut to these, as in the C library.
const TIMEOUT_SECONDS_MAX: u64 = 30;
const ATTEMPTS_MAX: usize = 5;
const DOTS_MIN_MAX: usize = 15;

/// The configuration of the system's resolver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Configuration {
    pub(super) servers: Vec<SocketAddr>,
    /// The search domains, without trailing dots.
    search: Vec<String>,
    /// A name with at least this many dots is first tried as an absolute name (`ndots`).
    dots_min: usize,
    /// How long one server is waited for.
    pub(super) timeout: Duration,
    /// How often each server is asked.
    pub(super) attempts: usize,
}

impl Configuration {
    pub(super) fn read(text: &str) -> Self {
        let mut servers = Vec::new();
        let mut search = Vec::new();
        let (mut dots_min, mut timeout, mut attempts) = (DOTS_MIN, TIMEOUT_SECONDS, ATTEMPTS);
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    let address = words.next().and_then(|word| word.parse::<IpAddr>().ok());
                    servers.extend(address.map(|address| SocketAddr::new(address, PORT)));
                }
                // The last list counts.
                Some("search" | "domain") => {
                    search = words.map(|domain| domain.trim_end_matches('.').to_owned()).collect();
                    search.retain(|domain| !domain.is_empty());
                }
                Some("options") => {
                    for (name, value) in words.filter_map(|word| word.split_once(':')) {
                        let Ok(value) = value.parse::<usize>() else { continue };
                        match name {
                            "ndots" => dots_min = value.min(DOTS_MIN_MAX),
                            "timeout" => timeout = (value as u64).clamp(1, TIMEOUT_SECONDS_MAX),
                            "attempts" => attempts = value.clamp(1, ATTEMPTS_MAX),
                            _ => {}
                        }
                    }
                }
                _ => {}
            }
        }
        if servers.is_empty() {
            servers.push(SocketAddr::from(([127, 0, 0, 1], PORT)));
        }
        Self { servers, search, dots_min, timeout: Duration::from_secs(timeout), attempts }
    }

    /// Returns the fully qualified names to query for `name`, in order.
    pub(super) fn qualified_names(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let mut names: Vec<String> = self.search.iter().map(|domain| format!("{name}.{domain}.")).collect();
        let is_whole_first = name.matches('.').count() >= self.dots_min;
        names.insert(if is_whole_first { 0 } else { names.len() }, format!("{name}."));
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_is_read() {
        let text = "# c\nnameserver 10.0.0.1\nsearch x\nnameserver ::1\nnameserver zz\nsearch a.b. c\n\
                    options ndots:5 timeout:0 attempts:9 rotate edns0 ndots:x\n";
        let read = Configuration::read(text);
        assert_eq!(read.servers, ["10.0.0.1:53".parse().expect("an address"), "[::1]:53".parse().expect("an address")]);
        assert_eq!((read.timeout, read.attempts, read.dots_min), (Duration::from_secs(1), ATTEMPTS_MAX, 5));
        assert_eq!(read.qualified_names("_s._tcp.x"), ["_s._tcp.x.a.b.", "_s._tcp.x.c.", "_s._tcp.x."]);
        assert_eq!(
            read.qualified_names("_s._tcp.x.y.z.w"),
            ["_s._tcp.x.y.z.w.", "_s._tcp.x.y.z.w.a.b.", "_s._tcp.x.y.z.w.c."]
        );
        assert_eq!(read.qualified_names("x."), ["x."]);
        let nothing = Configuration::read("");
        assert_eq!(nothing.servers, ["127.0.0.1:53".parse().expect("an address")]);
        assert_eq!(nothing.qualified_names("_s._tcp.x"), ["_s._tcp.x."]);
    }
}
