//! The values that the user gave for the flags, with typed access to them and notes for the log.

use super::table::default_of;
use quorate_go_compat::urls::{self, Address};
use quorate_go_compat::{duration_text, parse_bool, parse_duration, parse_int, parse_nanoseconds, parse_uint};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

/// The values that the user set, by flag name. Each text is written as on a command line.
pub(crate) type Values = BTreeMap<&'static str, String>;

/// A remark about the settings, logged once the log is open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// Whether the note is logged as a warning, instead of at the level info.
    pub is_warning: bool,
    /// The log message.
    pub text: String,
    /// The flag, variable, key or file that the note is about.
    pub subject: String,
}

impl Note {
    pub fn warning(text: &str, subject: String) -> Self {
        Self { is_warning: true, text: text.to_owned(), subject }
    }
    pub fn information(text: &str, subject: String) -> Self {
        Self { is_warning: false, text: text.to_owned(), subject }
    }
}

/// Typed access to the flag values, with defaults for the flags that are not set.
pub(super) struct FlagValues<'a>(pub(super) &'a Values);

impl FlagValues<'_> {
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|text| !text.is_empty())
    }
    pub(super) fn text(&self, name: &'static str) -> &str {
        self.0.get(name).map_or(default_of(name), String::as_str)
    }
    /// `None` for an empty text.
    pub(super) fn optional<'a, T: From<&'a str>>(&'a self, name: &'static str) -> Option<T> {
        Some(self.text(name)).filter(|text| !text.is_empty()).map(T::from)
    }
    pub(super) fn number(&self, name: &'static str) -> i64 {
        parse_int(self.text(name), 0).expect("checked by the flag's kind")
    }
    pub(super) fn unsigned(&self, name: &'static str) -> u64 {
        parse_uint(self.text(name), 0).expect("checked by the flag's kind")
    }
    pub(super) fn boolean(&self, name: &'static str) -> bool {
        parse_bool(self.text(name)).expect("checked by the flag's kind")
    }
    /// A negative duration counts as zero.
    pub(super) fn duration(&self, name: &'static str) -> Duration {
        parse_duration(self.text(name)).expect("checked by the flag's kind")
    }
    /// Returns `None` for a duration that is not positive, which mostly selects a default.
    pub(super) fn positive_duration(&self, name: &'static str) -> Option<Duration> {
        Some(self.duration(name)).filter(|duration| !duration.is_zero())
    }
    /// Refuses a duration that is not positive.
    pub(super) fn check_positive_duration(&self, name: &'static str) -> Result<(), String> {
        let nanoseconds = parse_nanoseconds(self.text(name)).expect("checked by the flag's kind");
        if nanoseconds > 0 {
            return Ok(());
        }
        let sign = if nanoseconds < 0 { "-" } else { "" };
        let amount = duration_text(Duration::from_nanos(nanoseconds.unsigned_abs()));
        Err(format!("--{name} must be >0 (set to {sign}{amount})"))
    }
    /// An empty value selects the default.
    pub(super) fn urls(&self, name: &'static str) -> Vec<String> {
        match self.optional(name).unwrap_or(default_of(name)) {
            "" => Vec::new(),
            text => urls::parse_list(text).expect("checked by the flag's kind"),
        }
    }
    /// Returns the addresses of a flag's listen URLs.
    pub(super) fn listen_addresses(&self, name: &'static str) -> Result<Vec<Address>, String> {
        let bindable = |url: &String| match urls::parse(url)? {
            address if address.is_bindable() => Ok(address),
            _ => Err(format!("expected IP in URL for binding ({url})")),
        };
        self.urls(name).iter().map(bindable).collect()
    }
    /// Returns the URLs to advertise. As in etcd, a member that listens on all addresses and keeps the default advertises this
    /// machine's address, because `localhost` would lead other machines to themselves.
    pub(super) fn advertised(&self, name: &'static str, listening: &[Address]) -> Vec<String> {
        let urls = self.urls(name);
        if urls == [default_of(name)]
            && let Some(address) = listening.first().filter(|address| address.host == "0.0.0.0")
            && let Some(host) = machine_address()
        {
            return vec![format!("http://{host}:{}", address.port)];
        }
        urls
    }
}

/// Returns this machine's source address on the default route, or `None` if it has no such route.
fn machine_address() -> Option<Ipv4Addr> {
    // The kernel chooses the address when a UDP socket connects, and sends nothing. The target is a documentation address (RFC
    // 5737).
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
    match socket.local_addr().ok()? {
        SocketAddr::V4(address) if !address.ip().is_unspecified() => Some(*address.ip()),
        _ => None,
    }
}
