//! Samples repeated log lines as etcd does: in each second, the first hundred equal lines are written, and then every hundredth.
//!
//! Invariant: a line that is not repeated is never left out, however many other lines are logged.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tracing::Metadata;

/// In each second, this many lines of a call site are written before sampling starts.
const FIRST: u64 = 100;
/// After that, one of this many lines is written.
const THEREAFTER: u64 = 100;
/// The number of counters. Call sites whose hashes collide share one.
const COUNTERS: usize = 1024;

/// Counts the log lines of each call site.
pub(super) struct Sampler([Counter; COUNTERS]);

#[derive(Default)]
struct Counter {
    second: AtomicU64,
    lines: AtomicU64,
}

impl Default for Sampler {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Counter::default()))
    }
}

impl Sampler {
    /// Counts a line of this call site, and returns whether it is written.
    pub(super) fn passes(&self, metadata: &Metadata<'_>, now: SystemTime) -> bool {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(metadata.callsite());
        self.0[hash as usize % COUNTERS].passes(now.duration_since(UNIX_EPOCH).unwrap_or_default())
    }
}

impl Counter {
    fn passes(&self, now: Duration) -> bool {
        if self.second.swap(now.as_secs(), Relaxed) != now.as_secs() {
            self.lines.store(0, Relaxed);
        }
        let line = self.lines.fetch_add(1, Relaxed) + 1;
        line <= FIRST || (line - FIRST).is_multiple_of(THEREAFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lines_are_sampled_in_each_second() {
        let counter = Counter::default();
        let written = |second| (0..1_000).filter(|_| counter.passes(Duration::from_secs(second))).count();
        assert_eq!(written(5), 109);
        assert_eq!(written(6), 109);
        assert!(counter.passes(Duration::from_secs(7)));
    }
}
