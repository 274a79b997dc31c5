//! Closes stalled clients whose responses use up the proxy's memory at a member.
//!
//! A member holds the part of a response that the proxy has not read, and charges it to the connection that all clients of the proxy
//! share. Only the member knows how much that is, and only the proxy knows which client does not read. So a client is closed if three
//! facts hold: it has stalled, a member waits to send it more, and a member reports congestion.

use super::Proxy;
use parking_lot::Mutex;
use quorate_net::memory::ConnectionHandle;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often the proxy looks for stalled clients. It asks the members only if it finds one.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A member that hangs delays the next poll by this long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The calls of a closed client end within this time, so that the next probe reaches the member after their resets.
const CLOSE_PAUSE: Duration = Duration::from_millis(5);

/// The clients for which a member holds the rest of a response.
#[derive(Clone, Default)]
pub(super) struct Backlog(Arc<Mutex<BTreeMap<u64, ConnectionHandle>>>);

/// Keeps a client in the [`Backlog`] until it is dropped.
pub(super) struct BacklogEntry {
    backlog: Backlog,
    number: u64,
}

impl Drop for BacklogEntry {
    fn drop(&mut self) {
        self.backlog.0.lock().remove(&self.number);
    }
}

impl Backlog {
    /// Notes that a member can send the rest of a response only as fast as `client` reads it.
    pub(super) fn enter(&self, client: &ConnectionHandle) -> BacklogEntry {
        let mut clients = self.0.lock();
        let number = clients.last_key_value().map_or(0, |(last, _)| last + 1);
        clients.insert(number, client.clone());
        BacklogEntry { backlog: self.clone(), number }
    }

    /// Returns the stalled client that leaves the most unread.
    fn heaviest_stalled(&self) -> Option<ConnectionHandle> {
        let clients = self.0.lock();
        let stalled = clients.values().filter(|client| client.close_reason().is_none() && client.has_stalled());
        stalled.max_by_key(|client| client.unread()).cloned()
    }
}

/// Closes stalled clients one at a time, for as long as a member reports congestion. Runs until the proxy exits.
pub(super) async fn relieve_members(proxy: Arc<Proxy>) {
    loop {
        // The client is chosen after the probe, because it may have read in the meantime.
        if proxy.backlog.heaviest_stalled().is_some()
            && proxy.balancer.is_congested(PROBE_TIMEOUT).await
            && let Some(client) = proxy.backlog.heaviest_stalled()
        {
            client.close("its client does not take its answers, and a member has no room for those of others");
            tokio::time::sleep(CLOSE_PAUSE).await;
        } else {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
