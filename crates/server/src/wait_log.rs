//! Logs why a starting member waits.

use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The least and the most time between two lines.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Logs the reason soon after it changes, and now and then, beginning after `delay`. Never returns.
pub(crate) async fn log_wait<Never>(message: &str, delay: Duration, reason: impl Fn() -> String) -> Never {
    let (mut logged, mut logged_at) = (String::new(), Instant::now());
    sleep(delay).await;
    loop {
        sleep(PAUSE_MIN).await;
        let reason = reason();
        if reason != logged || logged_at.elapsed() >= PAUSE_MAX {
            tracing::warn!(reason, "{message}");
            quorate_daemon::notify_status(&reason);
            (logged, logged_at) = (reason, Instant::now());
        }
    }
}
