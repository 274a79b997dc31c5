//! Keeps the leader from resending a large append while the first copy is still in flight.
//!
//! In Raft's probe state, the leader searches for the last entry that its log has in common with a follower's. In that
//! state, Raft repeats the same append after each heartbeat reply. On a slow link, the copies would queue up behind the
//! original and delay all later entries. So this module drops copies, with exponential back-off.

use quorate_proto::quoratepb::RaftMessage;
use std::collections::{BTreeMap, BTreeSet};

/// An append message of up to this many bytes may be resent at any time. Only larger ones must wait between sends.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// The newest large append message that the leader sent to one follower. `term` and `index` identify it, so that a
/// repetition can be recognized and suppressed.
struct Sent {
    /// The leader's term when it sent the append.
    term: u64,
    /// Index of the entry just before the appended entries.
    index: u64,
    /// Ticks until the append may be repeated.
    ticks_left: usize,
    /// Ticks that must pass between the latest send of this append and the next one. `ticks_left` counts down from this
    /// value. The pause doubles each time the append is sent again, up to a limit.
    pause_ticks: usize,
}

#[derive(Default)]
pub(super) struct AppendThrottle {
    /// The newest large append message that was sent to each follower, by the follower's id.
    sent: BTreeMap<u64, Sent>,
    /// The followers that were sent an empty append since the last tick, to find out about a loss.
    probed: BTreeSet<u64>,
}

impl AppendThrottle {
    /// Returns whether an append may be sent now. A large append may be repeated only after a pause. The first pause
    /// lasts `pause_ticks`. It doubles with each repetition, up to 16 times that length.
    pub(super) fn allows(&mut self, append: &RaftMessage, pause_ticks: usize) -> bool {
        if append.entries.iter().map(|entry| entry.data.len()).sum::<usize>() <= SMALL_BYTES_MAX {
            return true;
        }

        let is_same = |sent: &&Sent| sent.term == append.term && sent.index == append.index;
        let pause_ticks = match self.sent.get(&append.to).filter(is_same) {
            Some(sent) if sent.ticks_left > 0 => return false,
            Some(sent) => (2 * sent.pause_ticks).min(16 * pause_ticks),
            None => pause_ticks,
        };
        self.sent
            .insert(append.to, Sent { term: append.term, index: append.index, ticks_left: pause_ticks, pause_ticks });
        true
    }

    /// Returns whether such an empty append may be sent now. One in a tick is enough.
    pub(super) fn allows_probe(&mut self, peer: u64) -> bool {
        self.probed.insert(peer)
    }

    pub(super) fn tick(&mut self) {
        self.probed.clear();
        for sent in self.sent.values_mut() {
            sent.ticks_left = sent.ticks_left.saturating_sub(1);
        }
    }

    /// Forgets the last large append to `peer`, so that it may be resent at once. Called when the peer rejects an
    /// append or is unreachable, because the append is then no longer in flight.
    pub(super) fn forget(&mut self, peer: u64) {
        self.sent.remove(&peer);
    }
}
