//! Keeps a connection that floods the member with writes from delaying clients that send few requests.
//!
//! All writes share one log, and are applied in log order. So each write waits for all writes that were proposed before
//! it. The write window limits how many writes of flooding connections are in flight. Their other writes wait here
//! and are not proposed yet, so they delay no other client. This lowers the throughput of the flooding connections. The
//! window is therefore used only while the member also has a lightly loaded connection ([`floods::is_crowded`]).
//!
//! The window grows when replication gets slower, because a fixed window would starve the flooding connections on slow
//! disks. The larger window costs the other clients little: on slow disks, they wait much longer for the disks than for
//! the additional writes.

use super::Authorized;
use super::fair_queue::{FairQueue, Permit};
use crate::activity::Client;
use quorate_member::priority;
use quorate_net::floods;
use quorate_net::shares::Priority;
use quorate_proto::quoratepb::command::Operation;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The fixed overhead of a write, in bytes. A write occupies this much of the window, plus the bytes that it stores.
const WRITE_BYTES: u64 = 4 << 10;
/// Minimum size of the write window, in bytes. It is enough for about 30 small writes in flight.
const WINDOW_BYTES_MIN: u64 = 128 << 10;
/// Size of the write window, in bytes per microsecond of replication time. For example, if replication takes 1 ms, the
/// window is 256 KB. This allows a throughput of about 60,000 small writes or 256 MB per second.
const BYTES_PER_MICROSECOND: u64 = 256;
/// Maximum time that a write waits for a place in the write window. After that, the write is proposed anyway. This time
/// is well below the usual deadlines of clients.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// The capacity of the `FairQueue` that implements the write window. The capacity is fixed, but the window's size in
/// bytes varies. So sizes are scaled: a write that fills a tenth of the window acquires a tenth of `WHOLE`.
const WHOLE: u64 = 1 << 20;

/// Limits the total size of the writes in flight from connections that flood the member. Further writes of these
/// connections wait in a fair queue.
pub(super) struct WriteWindow(Arc<FairQueue>);

impl WriteWindow {
    pub(super) fn new() -> Self {
        Self(FairQueue::new(WHOLE))
    }

    /// Waits until a write that stores `bytes` fits into the window. Returns `None` if it has to wait longer than
    /// `WAIT_MAX`. `replication` is the time that recent commands took to replicate, and sets the window's size.
    async fn enter(&self, connection: u32, bytes: u64, replication: Duration) -> Option<Permit> {
        let window = WINDOW_BYTES_MIN.max(BYTES_PER_MICROSECOND * replication.as_micros() as u64);
        let share = (WRITE_BYTES + bytes).min(window).saturating_mul(WHOLE) / window;
        timeout(WAIT_MAX, self.0.acquire(connection, share)).await.ok()
    }
}

impl Authorized {
    /// Returns whether the operation must wait for a place in the write window. That is the case if this connection
    /// floods the member while another connection is lightly loaded. Lease commands and administrative commands never
    /// wait.
    pub(super) fn gives_way(&self, operation: &Operation) -> bool {
        floods::is_crowded()
            && priority(operation) == Priority::Ordinary
            && self.request.client().is_some_and(Client::is_flooding)
    }

    /// Waits until a write that stores `bytes` fits into the write window. Returns `None` after `WAIT_MAX`, and the
    /// caller then proposes the write anyway.
    pub(super) async fn enter_window(&self, bytes: u64) -> Option<Permit> {
        self.gate().metrics.counts.flood_writes.increment();
        self.gate().write_window.enter(self.connection().number(), bytes, self.member().replication_time()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::task::unconstrained;
    use tokio::time::Instant;

    /// Adds writes to the window until one would have to wait, and returns their permits. `unconstrained` turns off
    /// Tokio's cooperative scheduling, which would make a write wait before the window is full.
    fn fill(window: &WriteWindow, bytes: u64, replication_ms: u64) -> Vec<Permit> {
        let replication = Duration::from_millis(replication_ms);
        let enter = || unconstrained(window.enter(1, bytes, replication)).now_or_never().flatten();
        std::iter::from_fn(enter).collect()
    }

    #[tokio::test]
    async fn the_window_counts_bytes_and_grows_with_the_time_of_replication() {
        let window = WriteWindow::new();
        assert_eq!(fill(&window, 0, 0).len(), 32);
        assert_eq!(fill(&window, 100_000, 0).len(), 1);
        assert_eq!(fill(&window, 10 << 20, 0).len(), 1, "a write that is larger than the window");
        assert_eq!(fill(&window, 0, 10).len(), 625);
    }

    #[tokio::test(start_paused = true)]
    async fn writes_that_never_end_hold_others_back_only_briefly() {
        let (window, started) = (WriteWindow::new(), Instant::now());
        let _stuck = fill(&window, 0, 0);
        assert!(window.enter(2, 0, Duration::ZERO).await.is_none());
        assert_eq!(started.elapsed(), WAIT_MAX);
    }
}
