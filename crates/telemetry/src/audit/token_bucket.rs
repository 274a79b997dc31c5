//! A token bucket for the bytes that failed calls may add to the audit log.

use std::time::Instant;

/// At this rate, failed calls need more than a day to fill the files that the default flags keep.
const BYTES_PER_SECOND: f64 = 4_096.0;
/// The capacity of the bucket. It holds the lines of about 2,000 calls.
const BURST_BYTES: f64 = 1_048_576.0;
/// The bytes that a line has besides its fields, together with those of the line that counts the dropped ones before it.
const LINE_OVERHEAD: usize = 200;

pub(super) struct TokenBucket {
    /// The bytes that are left. The line that uses the last ones makes this negative.
    bytes: f64,
    refilled: Instant,
}

impl TokenBucket {
    pub(super) fn new(now: Instant) -> Self {
        Self { bytes: BURST_BYTES, refilled: now }
    }

    /// Returns whether the next line must be dropped.
    pub(super) fn is_empty(&mut self, now: Instant) -> bool {
        let earned = now.saturating_duration_since(self.refilled).as_secs_f64() * BYTES_PER_SECOND;
        (self.bytes, self.refilled) = ((self.bytes + earned).min(BURST_BYTES), now.max(self.refilled));
        self.bytes <= 0.0
    }

    /// Charges a line whose fields have this length.
    pub(super) fn spend(&mut self, field_bytes: usize) {
        self.bytes -= (field_bytes + LINE_OVERHEAD) as f64;
    }
}
