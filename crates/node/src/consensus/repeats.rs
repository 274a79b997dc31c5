//! Keeps a large append from being sent again while it is still on its way.
//!
//! While raft probes a follower, it repeats the same append for each reply to a heartbeat. On a slow line the copies would take many
//! times as long as the original, so they are held back with exponential back-off.

use quorate_proto::quoratepb::RaftMessage;
use std::collections::BTreeMap;

/// Smaller appends are repeated freely, bytes.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// The newest large append to one follower.
struct Sent {
    /// Its term, and the index that it follows.
    position: (u64, u64),
    ticks_left: usize,
    pause_ticks: usize,
}

/// The newest large append to each follower.
#[derive(Default)]
pub(super) struct Repeats(BTreeMap<u64, Sent>);

impl Repeats {
    /// Whether an append may go out now. `pause_ticks`: the first pause.
    pub(super) fn allows(&mut self, append: &RaftMessage, pause_ticks: usize) -> bool {
        if append.entries.iter().map(|entry| entry.data.len()).sum::<usize>() <= SMALL_BYTES_MAX {
            return true;
        }

        let position = (append.term, append.index);
        let pause_ticks = match self.0.get(&append.to).filter(|sent| sent.position == position) {
            Some(sent) if sent.ticks_left > 0 => return false,
            Some(sent) => (2 * sent.pause_ticks).min(16 * pause_ticks),
            None => pause_ticks,
        };
        self.0.insert(append.to, Sent { position, ticks_left: pause_ticks, pause_ticks });
        true
    }

    pub(super) fn tick(&mut self) {
        for sent in self.0.values_mut() {
            sent.ticks_left = sent.ticks_left.saturating_sub(1);
        }
    }

    /// The appends that were on their way to this follower have arrived or are lost.
    pub(super) fn forget(&mut self, peer: u64) {
        self.0.remove(&peer);
    }
}
