//! Closes stalled clients whose responses use up the proxy's memory at a member.
//!
//! A member holds the part of a response that the proxy has not read, and charges it to a connection that all clients of the proxy
//! share. Only the member knows how much that is, and only the proxy knows which client does not read. So a client is closed if three
//! facts hold: it has stalled, a member waits to send it more, and unread responses hinder other calls on a connection.

use super::Proxy;
use futures::stream::poll_fn;
use parking_lot::Mutex;
use quorate_net::grpc::body::ChunkStream;
use quorate_net::memory::ConnectionHandle;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;
use tokio::time::Instant;

/// How often the proxy looks for stalled clients. It asks the members only if it finds one.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A member that hangs delays the next poll by this long.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The calls of a closed client end within this time, so that the next probe reaches the member after their resets.
const CLOSE_PAUSE: Duration = Duration::from_millis(5);
/// A client that takes nothing of a response for this long has stalled, even if it reads others. Shorter gaps are common on a
/// slow link, where responses take turns and the socket accepts data in bursts.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The client of one streamed response.
#[derive(Clone)]
pub(super) struct Recipient {
    pub(super) connection: ConnectionHandle,
    /// Since when the client's flow control holds up the response. It is `None` while the response waits for a member.
    held_up_since: Arc<Mutex<Option<Instant>>>,
}

impl Recipient {
    pub(super) fn new(connection: &ConnectionHandle) -> Self {
        Self { connection: connection.clone(), held_up_since: Arc::default() }
    }

    /// Returns the same chunks, and measures how long the client takes to ask for the next one.
    pub(super) fn timed(&self, mut chunks: ChunkStream) -> ChunkStream {
        let held_up_since = self.held_up_since.clone();
        *held_up_since.lock() = Some(Instant::now());
        Box::pin(poll_fn(move |cx| {
            *held_up_since.lock() = None;
            let chunk = ready!(chunks.as_mut().poll_next(cx));
            *held_up_since.lock() = Some(Instant::now());
            Poll::Ready(chunk)
        }))
    }

    fn has_stalled(&self) -> bool {
        self.held_up_since.lock().is_some_and(|since| since.elapsed() >= UNREAD_TIMEOUT)
    }
}

/// The responses of which a member holds the rest.
#[derive(Clone, Default)]
pub(super) struct Backlog(Arc<Mutex<BTreeMap<u64, Recipient>>>);

/// Keeps a response in the [`Backlog`] until it is dropped.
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
    /// Notes that a member can send the rest of a response only as fast as `recipient` reads it.
    pub(super) fn enter(&self, recipient: &Recipient) -> BacklogEntry {
        let mut recipients = self.0.lock();
        let number = recipients.last_key_value().map_or(0, |(last, _)| last + 1);
        recipients.insert(number, recipient.clone());
        BacklogEntry { backlog: self.clone(), number }
    }

    /// Returns the stalled client that leaves the most unread.
    fn heaviest_stalled(&self) -> Option<ConnectionHandle> {
        let recipients = self.0.lock();
        let stalled = recipients.values().filter(|recipient| recipient.has_stalled());
        let open = stalled.map(|recipient| &recipient.connection).filter(|client| client.close_reason().is_none());
        open.max_by_key(|client| client.unread()).cloned()
    }
}

/// Closes stalled clients one at a time, for as long as a connection is congested. Runs until the proxy exits.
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt, StreamExt, stream};
    use quorate_net::grpc::body::Chunk;
    use quorate_net::memory::MemoryPool;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn a_response_stalls_only_while_it_waits_for_its_client() {
        let (backlog, recipient) = (Backlog::default(), Recipient::new(&MemoryPool::new().unattributed()));
        let arrived = stream::iter([0; 2].map(|messages| Ok(Chunk { bytes: "chunk".into(), messages })));
        let mut chunks = recipient.timed(arrived.chain(stream::pending()).boxed());
        let entry = backlog.enter(&recipient);

        for _ in 0..2 {
            advance(UNREAD_TIMEOUT * 2 / 3).await;
            assert!(backlog.heaviest_stalled().is_none(), "the client is slow, but reads");
            assert!(chunks.next().await.is_some());
        }

        advance(UNREAD_TIMEOUT).await;
        assert!(backlog.heaviest_stalled().is_some());
        drop(entry);
        assert!(backlog.heaviest_stalled().is_none(), "no member holds anything for the client");

        let _entry = backlog.enter(&recipient);
        assert!(chunks.next().now_or_never().is_none());
        advance(2 * UNREAD_TIMEOUT).await;
        assert!(backlog.heaviest_stalled().is_none(), "the member is the one that sends nothing");
    }
}
