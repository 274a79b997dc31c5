//! Limits the bytes that one turn transfers. The uploader reports nothing during a turn, so a long turn would make
//! another member take over.

/// The bounds of a step, bytes.
const BYTES_MIN: u64 = 64 << 10;
const BYTES_MAX: u64 = 8 << 20;
/// The first step takes four seconds at 2 Mbit/s.
const BYTES_FIRST: u64 = 1 << 20;
/// The time that a turn should take, ms.
const TURN_MS: u64 = 4_000;

pub(super) struct Pace {
    bytes: u64,
    /// When the present turn began, and the bytes that it has moved.
    turn: Option<(u64, u64)>,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { bytes: BYTES_FIRST, turn: None }
    }

    /// The size of one upload or read.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn count(&mut self, bytes: u64) {
        self.turn.iter_mut().for_each(|(_, moved)| *moved += bytes);
    }

    /// Adapts the size to the speed of the previous turn, unless that turn moved too little to measure the bandwidth.
    pub(super) fn begin_turn(&mut self, now_ms: u64) {
        if let Some((begun_ms, moved)) = self.turn.replace((now_ms, 0)).filter(|(_, moved)| *moved >= BYTES_MIN) {
            let took_ms = now_ms.saturating_sub(begun_ms).max(1);
            let fitting = (moved * TURN_MS / took_ms).min(2 * self.bytes);
            self.bytes = if took_ms > TURN_MS { fitting.min(self.bytes) } else { fitting.max(self.bytes) };
            self.bytes = self.bytes.clamp(BYTES_MIN, BYTES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_stay_short_on_a_slow_line_and_grow_on_a_fast_one() {
        let (mut pace, mut now_ms) = (Pace::new(), 0);
        for (bytes_per_ms, wanted) in [(25, 100_000), (100_000, BYTES_MAX), (250, 1_000_000)] {
            for _ in 0..10 {
                pace.begin_turn(now_ms);
                pace.count(pace.bytes());
                now_ms += pace.bytes() / bytes_per_ms;
            }
            assert!(pace.bytes().abs_diff(wanted) < wanted / 100, "{} at {bytes_per_ms}", pace.bytes());
        }
    }
}
