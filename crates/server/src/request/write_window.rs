//! Limits how many writes of flooding connections are in progress while the member also has a modest client.
//!
//! All writes share one log, and are applied in its order. A modest client's write therefore waits for every write that
//! was proposed before it. With the window, the surplus writes of a flood wait here instead, where they delay nobody
//! else. A flood gets less throughput in return, so the window applies only while [`floods::is_crowded`].
//!
//! The window grows with the time that replication takes. A fixed window would starve a flood on slow disks, and there
//! the other clients wait for the disks much longer than for the flood's writes.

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

/// A write takes this much of the window in addition to the bytes that it stores.
const WRITE_BYTES: u64 = 4 << 10;
/// The smallest window, which holds about 30 small writes.
const WINDOW_BYTES_MIN: u64 = 128 << 10;
/// The window holds this many bytes for each microsecond that replication takes. That allows about 60,000 small writes
/// or 256 MB a second.
const BYTES_PER_MICROSECOND: u64 = 256;
/// A write that has waited this long is proposed anyway. The time is well below the usual deadlines of clients.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// The capacity of the queue. The size of the window varies, so each write asks for its share of this fixed number.
const WHOLE: u64 = 1 << 20;

/// The writes of floods that are in progress, and those that wait.
pub(super) struct WriteWindow(Arc<FairQueue>);

impl WriteWindow {
    pub(super) fn new() -> Self {
        Self(FairQueue::new(WHOLE))
    }

    /// Waits until a write that stores `bytes` fits into the window. Returns `None` if that takes too long.
    async fn enter(&self, connection: u32, bytes: u64, replication: Duration) -> Option<Permit> {
        let window = WINDOW_BYTES_MIN.max(BYTES_PER_MICROSECOND * replication.as_micros() as u64);
        let share = (WRITE_BYTES + bytes).min(window).saturating_mul(WHOLE) / window;
        timeout(WAIT_MAX, self.0.acquire(connection, share)).await.ok()
    }
}

impl Authorized {
    /// Returns whether an operation of this call must pass through the window. Commands on leases and administration
    /// never do.
    pub(super) fn gives_way(&self, operation: &Operation) -> bool {
        floods::is_crowded()
            && priority(operation) == Priority::Ordinary
            && self.request.client().is_some_and(Client::is_flooding)
    }

    /// Waits for a place in the window for a write that stores `bytes`. Returns `None` if that takes too long.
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

    /// Returns the permits of as many writes as enter at once. Tokio's budget for a task would end that early.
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
