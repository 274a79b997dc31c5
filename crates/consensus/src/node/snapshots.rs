//! Tracks the snapshots that are built for other members, and decides how much of the log stays in memory and on disk.
//!
//! The two belong together, because a follower that receives a snapshot also needs the entries after it.

use super::node_core::NodeCore;
use crate::api::Effect;
use std::collections::BTreeMap;

/// A snapshot that is ready to be sent.
#[derive(Clone, Copy)]
struct BuiltSnapshot {
    /// Index of the last log entry that the snapshot contains.
    index: u64,
    /// The tick at which the snapshot became ready.
    tick: u64,
}

/// Keeps log entries in memory for a follower. Otherwise it could need one snapshot after another, or one for a mere restart.
struct Pin {
    /// The follower needs the entries after this index.
    index: u64,
    /// The last tick at which the follower was active.
    last_active_tick: u64,
}

/// The state of the snapshots that are built for followers, and of the log that they replace.
#[derive(Default)]
pub(super) struct Snapshots {
    building: bool,
    /// The followers that were sent a snapshot, by id. The log in memory keeps the entries that they need next.
    pins: BTreeMap<u64, Pin>,
    /// The same for all other voters, while this member leads.
    voter_pins: BTreeMap<u64, Pin>,
    /// The commit index at the last tick. A follower whose log reaches this index has caught up after its snapshot, so
    /// it is removed from `pins`.
    committed: u64,
    /// The newest snapshot that was built.
    built: Option<BuiltSnapshot>,
    /// Index of the store's newest durable checkpoint.
    checkpointed: u64,
    /// The write-ahead log may be deleted up to this index. It is the index of the latest [`Effect::TruncateLog`].
    truncated: u64,
}

impl Snapshots {
    pub(super) fn new(checkpointed: u64) -> Self {
        Self { checkpointed, ..Self::default() }
    }

    /// Drops the oldest applied entries from the log in memory, until the remaining applied entries fit into
    /// `log_bytes_max`.
    ///
    /// Entries that are pinned for a follower are dropped only if the applied entries exceed `catch_up_bytes_max`.
    pub(super) fn trim(&self, core: &mut NodeCore) {
        // A follower that has missed what is gone already needs a snapshot anyway.
        let start = core.raft.first_index() - 1;
        let is_awaited =
            |pin: &&Pin| (core.ticks - pin.last_active_tick) * core.config.tick_ms < core.config.absence_ms_max;
        let pins =
            self.pins.values().chain(self.voter_pins.values().filter(is_awaited).filter(|pin| pin.index >= start));

        let keep_after = pins.map(|pin| pin.index).chain(self.built.map(|built| built.index)).min();
        core.raft.trim(core.config.log_bytes_max, keep_after.unwrap_or(u64::MAX));
        core.raft.trim(core.config.catch_up_bytes_max, u64::MAX);
    }

    /// Moves each voter's pin to the end of its log. Runs once per tick.
    pub(super) fn pin_voters(&mut self, core: &NodeCore) {
        let raft = &core.raft;
        let voters = if core.role.leads { raft.other_voters() } else { Vec::new() };
        self.voter_pins.retain(|voter, _| voters.contains(voter));

        for voter in voters {
            // A new leader does not know where the log of a silent voter ends, so it keeps all that it has.
            let pin = self
                .voter_pins
                .entry(voter)
                .or_insert(Pin { index: raft.first_index() - 1, last_active_tick: core.ticks });
            pin.index = pin.index.max(raft.matched(voter).unwrap_or(0));
            if raft.is_active(voter) {
                pin.last_active_tick = core.ticks;
            }
        }
    }

    /// Unpins the log entries that followers no longer need for catching up from a snapshot. Runs once per tick.
    ///
    /// A follower that was sent a snapshot needs the entries after it, so a `Pin` keeps `trim` from dropping them. The
    /// pin is removed when the follower has caught up, has left the cluster, or has been silent for two election
    /// timeouts.
    pub(super) fn unpin_unneeded(&mut self, core: &NodeCore) {
        let raft = &core.raft;
        let ticks = core.ticks;
        let keep_ticks = 2 * core.config.election_ticks as u64;
        let committed = std::mem::replace(&mut self.committed, raft.commit());
        self.pins.retain(|&to, pin| {
            let Some(matched) = raft.matched(to) else { return false };
            if raft.is_active(to) {
                pin.last_active_tick = ticks;
            }
            pin.index = pin.index.max(matched);
            matched < committed && ticks <= pin.last_active_tick + keep_ticks
        });
    }

    /// Releases the newest snapshot, and the entries after it, two election timeouts after it was built. The followers that
    /// waited for it have had their turn by then, and a later follower gets a new one. Runs once per tick.
    pub(super) fn release_built(&mut self, core: &mut NodeCore) {
        // A build that is under way replaces this snapshot, perhaps with one of the same index.
        let is_old = |built: &mut BuiltSnapshot| core.ticks > built.tick + 2 * core.config.election_ticks as u64;
        if !self.building
            && let Some(BuiltSnapshot { index, .. }) = self.built.take_if(is_old)
        {
            core.raft.withdraw_snapshot(index);
            core.effects.push(Effect::ReleaseSnapshot { index });
        }
    }

    /// Lets the write-ahead log delete old entries from disk. An entry may go once the store's checkpoint includes it
    /// and it is not among the newest `log_bytes_max`. Pins do not count, so a follower cannot fill the leader's disk.
    pub(super) fn truncate_log(&mut self, core: &mut NodeCore) {
        let up_to = self.checkpointed.min(core.raft.index_beyond(core.config.log_bytes_max));
        if up_to > self.truncated {
            self.truncated = up_to;
            core.effects.push(Effect::TruncateLog { up_to });
        }
    }

    /// Records that the store's checkpoint at `index` is durable.
    pub(super) fn checkpointed(&mut self, core: &mut NodeCore, index: u64) {
        self.checkpointed = self.checkpointed.max(index);
        self.truncate_log(core);
    }

    /// Asks the store for a snapshot, unless it is building one.
    pub(super) fn build(&mut self, core: &mut NodeCore) {
        if !std::mem::replace(&mut self.building, true) {
            core.effects.push(Effect::BuildSnapshot);
        }
    }

    /// Records that the store could not build the snapshot.
    pub(super) fn build_failed(&mut self) {
        self.building = false;
    }

    /// Records that the snapshot at `index` is ready to be sent.
    pub(super) fn built(&mut self, core: &NodeCore, index: u64) {
        self.building = false;
        self.built = Some(BuiltSnapshot { index, tick: core.ticks });
    }

    /// Keeps the entries after `index` for a follower that is sent a snapshot.
    pub(super) fn pin(&mut self, core: &NodeCore, to: u64, index: u64) {
        self.pins.insert(to, Pin { index, last_active_tick: core.ticks });
    }

    /// Stops keeping entries for a follower.
    pub(super) fn unpin(&mut self, to: u64) {
        self.pins.remove(&to);
    }

    /// Stops keeping entries for all followers.
    pub(super) fn stop_leading(&mut self) {
        self.pins.clear();
        self.voter_pins.clear();
    }
}
