//! Decides how long a read waits for a corrupt record, while this member repairs it with another member's copy.

use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Maximum time that a read waits for a repair. After that the read fails.
const REPAIR_WAIT_MAX: Duration = Duration::from_secs(5);
/// Pause between two attempts to read the record.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The retry state of one read. Its timeout starts when the read first meets a corrupt record.
#[derive(Default)]
pub struct RepairWait {
    /// Time of the first failed attempt.
    since: Option<Instant>,
    /// Whether a repair was in progress at the previous failed attempt.
    was_repairing: bool,
}

impl RepairWait {
    /// Returns whether a read that has just failed should wait and try again. `is_repairing` says whether a repair is in
    /// progress. If a repair has ended since the previous attempt, the read gets one more attempt.
    pub fn should_retry(&mut self, is_repairing: bool) -> bool {
        let since = self.since.get_or_insert_with(Instant::now);
        let was_repairing = std::mem::replace(&mut self.was_repairing, is_repairing);
        since.elapsed() < REPAIR_WAIT_MAX && (is_repairing || was_repairing)
    }

    /// Sleeps until the next attempt is due.
    pub async fn wait(&self) {
        sleep(RETRY_INTERVAL).await;
    }
}
