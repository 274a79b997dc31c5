//! The local monotonic clock that gives the node and the waiting callers their time.

use std::time::{Duration, Instant};

/// A monotonic clock that counts milliseconds since the process started.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    begin: Instant,
}

impl Clock {
    pub fn start() -> Self {
        Self { begin: Instant::now() }
    }

    pub fn now_ms(self) -> u64 {
        u64::try_from(self.begin.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the instant from which [`Self::now_ms`] returns `ms`.
    pub(crate) fn instant_at(self, ms: u64) -> Instant {
        self.begin + Duration::from_millis(ms)
    }
}
