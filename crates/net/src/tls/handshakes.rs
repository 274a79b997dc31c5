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

/// Handshakes in progress at the most; fewer where few files may be open.
const HANDSHAKES_MAX: u64 = 1024;
/// A handshake takes no longer than this, as in etcd.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the limit on concurrent handshakes for a process that may open `files` files.
pub fn handshakes_max(files: u64) -> u64 {
    HANDSHAKES_MAX.min(files / 4)
}

/// Why a handshake was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// The handshake timed out.
    TooSlow,
    /// Newer handshakes needed its place.
    Crowded,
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
    /// By age; dropping a sender cuts its handshake.
    cutters: BTreeMap<u64, oneshot::Sender<()>>,
}

impl Handshakes {
    /// Derives the limit from the number of files that this process may open.
    pub fn of_process() -> Self {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let max = usize::try_from(handshakes_max(files)).expect("bounded");
        Self::with_bounds(max.max(16), HANDSHAKE_TIMEOUT)
    }

    pub fn with_bounds(max: usize, timeout: Duration) -> Self {
        Self { max, timeout, state: Mutex::default() }
    }

    /// Runs a handshake within the bounds.
    pub async fn run<T>(&self, handshake: impl Future<Output = T>) -> Result<T, Cut> {
        let (cutter, cut) = oneshot::channel();
        let number = {
            let mut state = self.state.lock();
            if state.cutters.len() >= self.max {
                state.cutters.pop_first();
            }
            let number = state.next;
            state.next += 1;
            state.cutters.insert(number, cutter);
            number
        };
        // Given back when the handshake ends, also when its task is dropped.
        scopeguard::defer! {
            self.state.lock().cutters.remove(&number);
        }
        tokio::select! {
            biased;
            _ = cut => Err(Cut::Crowded),
            outcome = timeout(self.timeout, handshake) => outcome.map_err(|_| Cut::TooSlow),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use std::sync::Arc;

    #[tokio::test]
    async fn the_oldest_makes_room_and_the_slow_are_cut() {
        let handshakes = Arc::new(Handshakes::with_bounds(2, Duration::from_millis(50)));
        let silent = || {
            let handshakes = handshakes.clone();
            tokio::spawn(async move { handshakes.run(pending::<()>()).await })
        };
        let (first, second) = (silent(), silent());
        tokio::task::yield_now().await;
        assert_eq!(handshakes.run(async { 7 }).await, Ok(7), "a newcomer is served at once");
        assert_eq!(first.await.expect("joined"), Err(Cut::Crowded));
        assert_eq!(handshakes.run(async { 8 }).await, Ok(8), "its place is free again");
        assert_eq!(second.await.expect("joined"), Err(Cut::TooSlow));
        assert!(handshakes.state.lock().cutters.is_empty());
    }
}
