//! Shows the progress of a long operation, if the output is a terminal.
//!
//! The line appears only if the work takes a while, and is erased at the end.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

/// An operation that finishes within this time shows no progress, because its user only wants the result.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// How often the line changes.
const INTERVAL: Duration = Duration::from_millis(200);
/// The clock is read only after the count has grown by this much.
const CLOCK_CHECK_STEP: u64 = 1_024;

/// A line that counts up.
pub struct Progress {
    what: &'static str,
    /// The count is divided by this number for display.
    unit: u64,
    began: Instant,
    shown: Option<Instant>,
    is_terminal: bool,
    /// The count at which the clock is read next.
    next_clock_check: u64,
}

impl Progress {
    /// Counts `what`, in the plural.
    pub fn new(what: &'static str) -> Self {
        Self::in_units(1, what)
    }

    /// Counts bytes, and shows megabytes.
    pub fn of_bytes() -> Self {
        Self::in_units(1 << 20, "MB")
    }

    fn in_units(unit: u64, what: &'static str) -> Self {
        Self {
            what,
            unit,
            began: Instant::now(),
            shown: None,
            is_terminal: std::io::stderr().is_terminal(),
            next_clock_check: 0,
        }
    }

    /// Reports the count so far.
    pub fn update(&mut self, count: u64) {
        self.update_with_total(count, 0);
    }

    /// Reports the count so far and the total, which is 0 if it is unknown.
    pub fn update_with_total(&mut self, count: u64, total: u64) {
        if !self.is_terminal || count < self.next_clock_check {
            return;
        }
        self.next_clock_check = count + CLOCK_CHECK_STEP;
        if self.began.elapsed() >= INITIAL_DELAY && self.shown.is_none_or(|shown| shown.elapsed() >= INTERVAL) {
            let total = if total > 0 { format!(" of {}", total / self.unit) } else { String::new() };
            eprint!("\r{}{total} {}", count / self.unit, self.what);
            let _ = std::io::stderr().flush();
            self.shown = Some(Instant::now());
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown.is_some() {
            eprint!("\r\x1b[K");
        }
    }
}
