//! Decides when to repeat a warning about a lasting condition.

use std::time::{Duration, Instant};

/// Rate-limits a warning. The first warning is due after `delay`, and later ones every `interval`.
pub(super) struct WarningLimiter {
    delay: Duration,
    interval: Duration,
    next: Option<Instant>,
}

impl WarningLimiter {
    pub(super) fn new(delay: Duration, interval: Duration) -> Self {
        Self { delay, interval, next: None }
    }

    /// Records that the condition holds, and returns whether a warning is due.
    pub(super) fn is_due(&mut self, now: Instant) -> bool {
        let is_due = *self.next.get_or_insert(now + self.delay) <= now;
        if is_due {
            self.next = Some(now + self.interval);
        }
        is_due
    }

    /// Records that the condition has ended.
    pub(super) fn reset(&mut self) {
        self.next = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_after_the_delay_and_then_at_intervals() {
        let began = Instant::now();
        let mut limiter = WarningLimiter::new(Duration::from_secs(5), Duration::from_secs(30));
        let mut is_due_at = |seconds| limiter.is_due(began + Duration::from_secs(seconds));
        assert_eq!(
            [0, 4, 5, 6, 34, 35, 100, 101].map(&mut is_due_at),
            [false, false, true, false, false, true, true, false]
        );
        limiter.reset();
        assert!(!limiter.is_due(began + Duration::from_secs(200)));
        assert!(WarningLimiter::new(Duration::ZERO, Duration::from_secs(1)).is_due(began));
    }
}
