//! Limits the number and the duration of handshakes in progress, both of TLS and between members.
//!
//! At the limit, a new handshake cancels the oldest. So silent connections displace each other, and a quick client gets
//! through.

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Maximum number of concurrent handshakes. A low limit of open files reduces it.
const HANDSHAKES_MAX: u64 = 1024;
/// A handshake takes no longer than this, as in etcd.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a handshake was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeCancelled {
    /// The handshake timed out.
    TimedOut,
    /// A newer handshake evicted this one at the limit.
    Evicted,
}

/// The handshakes in progress.
#[derive(Debug)]
pub struct Handshakes {
    max: usize,
    timeout: Duration,
    state: Mutex<InProgress>,
}

#[derive(Debug, Default)]
struct InProgress {
    next: u64,
    /// The handshakes from the oldest to the newest. Dropping a sender cancels its handshake.
    cancellers: BTreeMap<u64, oneshot::Sender<()>>,
}

impl Handshakes {
    /// Derives the limit from the number of files that this process may open.
    pub fn of_process() -> Self {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let max = usize::try_from(HANDSHAKES_MAX.min(files / 4)).expect("bounded");
        Self::with_bounds(max.max(16), HANDSHAKE_TIMEOUT)
    }

    pub fn with_bounds(max: usize, timeout: Duration) -> Self {
        Self { max, timeout, state: Mutex::default() }
    }

    /// Runs a handshake within the bounds.
    pub async fn run<T>(&self, handshake: impl Future<Output = T>) -> Result<T, HandshakeCancelled> {
        let (canceller, cancelled) = oneshot::channel();
        let number = {
            let mut state = self.state.lock();
            if state.cancellers.len() >= self.max {
                state.cancellers.pop_first();
            }
            let number = state.next;
            state.next += 1;
            state.cancellers.insert(number, canceller);
            number
        };
        // Unregister the handshake when it ends, also if its task is dropped.
        scopeguard::defer! {
            self.state.lock().cancellers.remove(&number);
        }
        tokio::select! {
            biased;
            _ = cancelled => Err(HandshakeCancelled::Evicted),
            outcome = timeout(self.timeout, handshake) => outcome.map_err(|_| HandshakeCancelled::TimedOut),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use std::sync::Arc;

    #[tokio::test]
    async fn the_oldest_handshake_is_evicted_and_slow_ones_time_out() {
        let handshakes = Arc::new(Handshakes::with_bounds(2, Duration::from_millis(50)));
        let silent = || {
            let handshakes = handshakes.clone();
            tokio::spawn(async move { handshakes.run(pending::<()>()).await })
        };
        let (first, second) = (silent(), silent());
        tokio::task::yield_now().await;
        assert_eq!(handshakes.run(async { 7 }).await, Ok(7), "a newcomer is served at once");
        assert_eq!(first.await.expect("joined"), Err(HandshakeCancelled::Evicted));
        assert_eq!(handshakes.run(async { 8 }).await, Ok(8), "its place is free again");
        assert_eq!(second.await.expect("joined"), Err(HandshakeCancelled::TimedOut));
        assert!(handshakes.state.lock().cancellers.is_empty());
    }
}
