//! Counts down `--wait`.

use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// A shorter wait is not worth a line.
const SILENT_WAIT: Duration = Duration::from_secs(5);

pub(super) struct Deadline {
    began: Instant,
    limit: Duration,
    has_told: bool,
}

impl Deadline {
    pub(super) fn after(limit: Duration) -> Self {
        Self { began: Instant::now(), limit, has_told: false }
    }

    /// Pauses before the next attempt. Returns `false` if the time is up.
    pub(super) fn pause(&mut self, reason: &str) -> bool {
        if self.began.elapsed() >= self.limit {
            return false;
        }
        if self.began.elapsed() >= SILENT_WAIT && !std::mem::replace(&mut self.has_told, true) {
            eprintln!("Waiting, because {reason}");
        }
        std::thread::sleep(POLL_INTERVAL);
        true
    }
}
