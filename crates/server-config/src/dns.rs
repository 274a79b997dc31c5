//! The flags of the DNS server.

use super::flag_values::FlagValues;
use quorate_dns::Origin;
use quorate_go_compat::urls::host_and_port;
use quorate_go_compat::word;
use std::time::Duration;

/// The settings of the DNS server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DnsSettings {
    /// The host of `--quorate-dns-listen`. An empty one means all addresses.
    pub host: String,
    /// The port of `--quorate-dns-listen`.
    pub port: u16,
    /// `--quorate-dns-zone`.
    pub origin: Origin,
    /// `--quorate-dns-prefix`, with a slash at its end.
    pub prefix: Vec<u8>,
    /// `--quorate-dns-max-age`, if it sets a bound.
    pub max_age: Option<Duration>,
}

/// Returns `None` if the server is off.
pub(super) fn resolve(flags: &FlagValues<'_>) -> Result<Option<DnsSettings>, String> {
    let zone = flags.text("quorate-dns-zone");
    let origin = Origin::parse(zone)
        .ok_or_else(|| format!("--quorate-dns-zone: {zone:?} is no domain name; write one like quorate.internal"))?;

    // An empty prefix would publish every key that looks like a record.
    let mut prefix = word::bytes(flags.text("quorate-dns-prefix"));
    if prefix.is_empty() {
        return Err("--quorate-dns-prefix is empty; name the keys that are published, like services/".to_owned());
    }
    if !prefix.ends_with(b"/") {
        prefix.push(b'/');
    }

    // A shorter bound would fail queries during every election.
    let max_age = flags.positive_duration("quorate-dns-max-age");
    if max_age.is_some_and(|age| age.as_secs() == 0) || flags.text("quorate-dns-max-age").starts_with('-') {
        return Err("--quorate-dns-max-age must be at least 1s, or 0 for no bound".to_owned());
    }

    let address = flags.text("quorate-dns-listen");
    if address.is_empty() {
        return Ok(None);
    }
    let (host, port) = host_and_port(address).filter(|(host, _)| !host.contains([',', '/'])).ok_or_else(|| {
        format!("--quorate-dns-listen: {address:?} is not HOST:PORT; write one address like 10.0.0.1:8053")
    })?;
    Ok(Some(DnsSettings { host: host.to_owned(), port, origin, prefix, max_age }))
}
