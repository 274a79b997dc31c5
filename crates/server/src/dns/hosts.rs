//! Looks up the host names of instances with the machine's resolver. No query starts a lookup, or waits for one.

use super::DnsState;
use dns_lookup::{LookupErrorKind, getaddrinfo};
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use quorate_dns::HostName;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The maximum number of concurrent lookups, for new names and for known names each. A lookup takes a thread.
const LOOKUPS_MAX: usize = 4;
/// The pause between two rounds over all names. The resolver does not tell their TTLs.
const ROUND_PAUSE: Duration = Duration::from_secs(10);
/// Debian's `/etc/hosts` gives a machine's own name this address, which would lead each client to itself.
const OWN_NAME: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

/// Runs until the process ends.
pub(super) async fn run(state: Arc<DnsState>) {
    tokio::join!(join_all((0..LOOKUPS_MAX).map(|_| resolve_new_hosts(&state))), refresh_known_hosts(&state));
}

async fn resolve_new_hosts(state: &DnsState) {
    loop {
        let changed = state.changed.notified();
        let new = state.zone.lock().hosts.take_new();
        match new {
            Some(host) => look_up(state, host).await,
            None => changed.await,
        }
    }
}

async fn refresh_known_hosts(state: &DnsState) {
    loop {
        sleep(ROUND_PAUSE).await;
        let hosts = state.zone.lock().hosts.all();
        stream::iter(hosts).for_each_concurrent(LOOKUPS_MAX, |host| look_up(state, host)).await;
    }
}

async fn look_up(state: &DnsState, host: HostName) {
    let name = host.text();
    let addresses = spawn_blocking(move || addresses_of(&name)).await.ok().flatten();
    state.zone.lock().hosts.set(&host, addresses.as_deref());
}

/// Returns `None` if the resolver fails. The known addresses are then still the best answer.
fn addresses_of(name: &str) -> Option<Vec<IpAddr>> {
    match getaddrinfo(Some(name), None, None) {
        Ok(found) => {
            Some(found.flatten().map(|found| found.sockaddr.ip()).filter(|&address| address != OWN_NAME).collect())
        }
        Err(error) => matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData).then(Vec::new),
    }
}
