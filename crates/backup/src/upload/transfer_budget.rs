//! Limits the bytes that one tick transfers. The uploader reports nothing during a tick, so a long tick would make another
//! member take over.

/// The bounds of a step, bytes.
const BYTES_MIN: u64 = 64 << 10;
const BYTES_MAX: u64 = 8 << 20;
/// The first step takes four seconds at 2 Mbit/s.
const BYTES_FIRST: u64 = 1 << 20;
/// The time that a tick should take, ms.
const TICK_MS: u64 = 4_000;

pub(super) struct TransferBudget {
    bytes: u64,
    /// When the current tick began, and the bytes that it has transferred.
    tick: Option<(u64, u64)>,
}

impl TransferBudget {
    pub(super) fn new() -> Self {
        Self { bytes: BYTES_FIRST, tick: None }
    }

    /// The size of one upload or read.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn count(&mut self, bytes: u64) {
        self.tick.iter_mut().for_each(|(_, moved)| *moved += bytes);
    }

    /// Adapts the size to the speed of the previous tick, unless that tick transferred too little to measure the bandwidth.
    pub(super) fn begin_tick(&mut self, now_ms: u64) {
        if let Some((begun_ms, moved)) = self.tick.replace((now_ms, 0)).filter(|(_, moved)| *moved >= BYTES_MIN) {
            let took_ms = now_ms.saturating_sub(begun_ms).max(1);
            let fitting = (moved * TICK_MS / took_ms).min(2 * self.bytes);
            self.bytes = if took_ms > TICK_MS { fitting.min(self.bytes) } else { fitting.max(self.bytes) };
            self.bytes = self.bytes.clamp(BYTES_MIN, BYTES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_shrinks_on_a_slow_link_and_grows_on_a_fast_one() {
        let (mut budget, mut now_ms) = (TransferBudget::new(), 0);
        for (bytes_per_ms, wanted) in [(25, 100_000), (100_000, BYTES_MAX), (250, 1_000_000)] {
            for _ in 0..10 {
                budget.begin_tick(now_ms);
                budget.count(budget.bytes());
                now_ms += budget.bytes() / bytes_per_ms;
            }
            assert!(budget.bytes().abs_diff(wanted) < wanted / 100, "{} at {bytes_per_ms}", budget.bytes());
        }
    }
}
