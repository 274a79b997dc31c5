//! Decides when to repeat a warning about a lasting condition.

use std::time::{Duration, Instant};

/// Tells of a state that lasts: first after some patience, then at intervals.
pub(super) struct Reminder {
    timeout: Duration,
    interval: Duration,
    next: Option<Instant>,
}

impl Reminder {
    pub(super) fn new(timeout: Duration, interval: Duration) -> Self {
        Self { timeout, interval, next: None }
    }

    /// The state is there; whether it is time to tell of it.
    pub(super) fn is_due(&mut self, now: Instant) -> bool {
        let is_due = *self.next.get_or_insert(now + self.timeout) <= now;
        if is_due {
            self.next = Some(now + self.interval);
        }
        is_due
    }

    /// The state is over.
    pub(super) fn reset(&mut self) {
        self.next = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_after_some_timeout_and_then_at_intervals() {
        let began = Instant::now();
        let mut reminder = Reminder::new(Duration::from_secs(5), Duration::from_secs(30));
        let mut told = |seconds| reminder.is_due(began + Duration::from_secs(seconds));
        assert_eq!(
            [0, 4, 5, 6, 34, 35, 100, 101].map(&mut told),
            [false, false, true, false, false, true, true, false]
        );
        reminder.reset();
        assert!(!reminder.is_due(began + Duration::from_secs(200)));
        assert!(Reminder::new(Duration::ZERO, Duration::from_secs(1)).is_due(began));
    }
}
