//! Aligned timers for periodic tasks. Tasks whose intervals are equal, or multiples of each other, wake at the same
//! instant. So an idle member wakes up once for all of them.

use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The instant from which all intervals are counted.
static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps until the next multiple of `interval`, counted from an origin that the whole process shares.
pub async fn tick(interval: Duration) {
    sleep_until(*ORIGIN + next_multiple(ORIGIN.elapsed(), interval)).await;
}

/// Returns the first multiple of `interval` that is greater than `elapsed`.
fn next_multiple(elapsed: Duration, interval: Duration) -> Duration {
    let ticks = elapsed.as_nanos() / interval.as_nanos() + 1;
    // A `u64` of nanoseconds holds more than 500 years.
    Duration::from_nanos(u64::try_from(ticks * interval.as_nanos()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_tasks_wake_together() {
        let after = |passed_ms, interval_ms| {
            next_multiple(Duration::from_millis(passed_ms), Duration::from_millis(interval_ms)).as_millis()
        };
        assert_eq!([0, 1, 499, 500, 501].map(|passed_ms| after(passed_ms, 500)), [500, 500, 500, 1000, 1000]);
        assert_eq!(after(700, 250), 750);
        assert_eq!(after(750, 250), after(990, 500));
    }
}
