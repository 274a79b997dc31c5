//! Paces background work, such as compaction, to keep the delay for client calls small.
//!
//! The work runs in short steps, because a caller that arrives during a step has to wait until the step ends.
//!
//! While callers are active, the thread pauses after each step. On a machine with few cores, this lets other threads
//! run. Without the pauses, the thread could also use up its CPU time slice and be preempted just as a caller arrives.
//!
//! [`Pacer`] only computes when the next step may start and how large it may be. The thread that has the work runs the
//! steps.

use std::time::{Duration, Instant};

/// Target duration of one step of background work.
const STEP: Duration = Duration::from_micros(250);
/// Lower limit for the size of one step of background work, in bytes to process.
const STEP_BYTES_MIN: usize = 8 << 10;
/// Upper limit for the size of one step of background work, in bytes to process.
const STEP_BYTES_MAX: usize = 512 << 10;
/// Longest time by which a step of background work is postponed because callers keep arriving.
const OVERDUE_MAX: Duration = Duration::from_millis(2);
/// If no caller was served for this long, the steps of background work run without pauses between them.
const IDLE_AFTER: Duration = Duration::from_millis(50);

/// The start time and the size of the next step of background work.
pub(crate) struct Pacer {
    step_bytes: usize,
    next: Instant,
    /// When a caller was last served.
    last_served: Option<Instant>,
}

impl Pacer {
    pub(crate) fn new(now: Instant) -> Self {
        Self { step_bytes: STEP_BYTES_MIN, next: now, last_served: None }
    }

    /// Returns how many bytes the next step of background work may process.
    pub(crate) fn step_bytes(&self) -> usize {
        self.step_bytes
    }

    /// Returns the earliest start time of the next step of background work. Waiting callers go first, so the step may
    /// start later (see [`Self::is_overdue`]).
    pub(crate) fn next(&self) -> Instant {
        self.next
    }

    /// Records that a caller was served.
    pub(crate) fn served(&mut self, now: Instant) {
        self.last_served = Some(now);
    }

    /// Returns whether the next step of background work is so late that it must run even though callers wait.
    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        now >= self.next + OVERDUE_MAX
    }

    /// Records that no background work is left.
    pub(crate) fn idled(&mut self, now: Instant) {
        self.next = now;
    }

    /// Records a finished step of background work, and adjusts the step size so that a step takes about `STEP`.
    ///
    /// While callers are active, each step is followed by a pause as long as the step itself. On a busy machine, other
    /// threads preempt the step, so the step and its pause both get longer, and the background work slows down.
    pub(crate) fn stepped(&mut self, began: Instant, now: Instant) {
        let took = now - began;
        if took > 2 * STEP {
            self.step_bytes = (self.step_bytes / 2).max(STEP_BYTES_MIN);
        } else if took < STEP / 2 {
            self.step_bytes = (self.step_bytes * 2).min(STEP_BYTES_MAX);
        }

        let is_idle = self.last_served.is_none_or(|last_served| now >= last_served + IDLE_AFTER);
        self.next = if is_idle { now } else { now + took };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_step_size_converges_on_the_target_duration() {
        let mut now = Instant::now();
        let mut pacer = Pacer::new(now);
        for nanoseconds_per_byte in [1, 10, 2] {
            for _ in 0..20 {
                let began = now;
                now += Duration::from_nanos(pacer.step_bytes() as u64 * nanoseconds_per_byte);
                pacer.stepped(began, now);
            }
            let takes = Duration::from_nanos(pacer.step_bytes() as u64 * nanoseconds_per_byte);
            assert!(takes >= STEP / 2 && takes <= 2 * STEP, "{takes:?} at {nanoseconds_per_byte} ns");
        }
    }

    #[test]
    fn pauses_last_as_long_as_steps_while_callers_are_active() {
        let start = Instant::now();
        let mut pacer = Pacer::new(start);
        let took = Duration::from_micros(300);
        pacer.stepped(start, start + took);
        assert_eq!(pacer.next(), start + took, "nobody is there");
        pacer.served(start + took);
        pacer.stepped(start + took, start + 2 * took);
        assert_eq!(pacer.next(), start + 3 * took);
        assert!(!pacer.is_overdue(start + 3 * took) && pacer.is_overdue(start + 3 * took + OVERDUE_MAX));
        pacer.stepped(start + IDLE_AFTER, start + IDLE_AFTER + took);
        assert_eq!(pacer.next(), start + IDLE_AFTER + took, "nobody was there for long");
    }
}
