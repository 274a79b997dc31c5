//! Finds a server that runs on a member's machine, and that the directory does not describe.

use super::machine::{Facts, Machine, OldUnit, fact_values};
use super::paths::{data_directories, urls};
use crate::document::Document;
use crate::installed::is_example;
use anyhow::ensure;
use quorate_go_compat::urls::parse;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// Fails if our unit belongs to another member than the one that is to move there from its old unit.
pub(super) fn ensure_unit_is_free(facts: &Facts, installed: &Document, adopted: &Document) -> anyhow::Result<()> {
    let [present, own] = [installed, adopted].map(|config| config.string("data-dir").map(Path::new));
    ensure!(
        facts.old_unit != Some(OldUnit::RunsBesideOurs)
            && (present.is_none() || present == own || is_example(installed)),
        "quorate.service there runs or is configured for another member, and a machine can have only one deployed member"
    );
    Ok(())
}

/// Returns the evidence for such a server.
pub(super) fn find(
    machine: &Machine,
    facts: &Facts,
    has_data: bool,
    [installed, wanted]: [&Document; 2],
) -> anyhow::Result<Option<String>> {
    let is_running = facts.is_running();
    if is_running && has_data {
        return Ok(None);
    }

    let own = [wanted, installed].into_iter().flat_map(data_directories);
    let own = machine.resolve(&own.collect::<Vec<_>>())?;
    let servers = machine.servers()?;
    let mut locked = fact_values(&servers, "lock").map(|lock| lock.trim_end_matches("/member/lock"));
    // A member that waits for its cluster holds its own lock, and one with data cannot be mistaken for its neighbor.
    let is_foreign = |path: &&str| if own.iter().any(|own| own == path) { !is_running } else { !has_data };
    if let Some(path) = locked.find(is_foreign) {
        return Ok(Some(format!("a member runs there with its data in {path}")));
    }

    let needed = ["listen-client-urls", "listen-peer-urls"].map(|key| urls(wanted, key)).concat();
    let mut listeners = fact_values(&servers, "listener").filter_map(listener).filter(|_| !is_running);
    let taken = listeners.find(|listener| needed.iter().any(|url| collides(*listener, url)));
    Ok(taken.map(|address| format!("another program listens at {address}")))
}

/// Parses an address of `/proc/net/tcp`, which consists of little-endian words on amd64 and arm64.
fn listener(text: &str) -> Option<SocketAddr> {
    let (host, port) = text.split_once(':')?;
    let mut bytes = u128::from_str_radix(host, 16).ok()?.to_be_bytes();
    bytes.chunks_mut(4).for_each(<[u8]>::reverse);
    let address = if host.len() == 8 { IpAddr::from(*bytes.last_chunk::<4>()?) } else { IpAddr::from(bytes) };
    Some(SocketAddr::new(address.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

fn collides(listener: SocketAddr, url: &str) -> bool {
    let Some(url) = parse(url).ok().filter(|url| !url.is_unix() && url.port == listener.port()) else { return false };
    let host = url.host.parse().unwrap_or(IpAddr::from([127, 0, 0, 1]));
    host == listener.ip() || host.is_unspecified() || listener.ip().is_unspecified()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listener_at_the_same_address_is_in_the_way() {
        for (text, url, is_in_the_way) in [
            ("0100007F:094B", "http://localhost:2379", true),
            ("0100007F:094B", "http://10.0.0.1:2379", false),
            ("0100007F:094B", "http://0.0.0.0:2379", true),
            ("00000000:094B", "http://10.0.0.1:2380", false),
            ("00000000000000000000000000000000:094B", "http://10.0.0.1:2379", true),
            ("00000000000000000000000001000000:094B", "http://[::1]:2379", true),
        ] {
            assert_eq!(collides(listener(text).unwrap(), url), is_in_the_way, "{text} {url}");
        }
    }
}
