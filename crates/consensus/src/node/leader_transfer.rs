//! Transfers leadership, either on request or because the leader's disk or store hangs.
//!
//! A leader with a hanging disk or store keeps sending heartbeats, so no election would replace it. It must start the leader
//! transfer by itself. To find a healthy successor, it appends an empty entry, the probe. A voter that applies the probe has made
//! progress since the stall began, and may take over. If all disks hang, no voter qualifies, so the leader stays and keeps
//! renewing leases.

use super::node_core::NodeCore;
use super::writes::Writes;
use bytes::Bytes;
use quorate_proto::quoratepb::MemberReport;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of retries after a leadership transfer times out, if the chosen successor still lacks log entries.
const CATCH_UP_EXTENSIONS_MAX: u32 = 1;
/// Maximum number of retries after a leadership transfer times out, if the chosen successor has the whole log. Each
/// retry gives the successor another election timeout to take over.
const EXTENSIONS_MAX: u32 = 3;

/// The state for detecting that this member's disk or store hangs (a stall), and for transferring leadership.
#[derive(Default)]
pub(super) struct LeaderTransfer {
    /// Detects a hanging disk: writes are pending, but the sequence number of the newest durable write does not
    /// advance.
    disk: Progress,
    /// Detects a hanging store: entries wait to be applied, but the applied index does not advance.
    store: Progress,
    /// Number of ticks that the disk or the store has gone without progress. If both hang, it is the larger number.
    stalled_ticks: u64,
    /// The followers' newest replies to heartbeats.
    followers: BTreeMap<u64, Follower>,
    /// This leader's commit index at each tick of the last election timeout, oldest first.
    commits: VecDeque<u64>,
    probe: Option<Probe>,
    /// How many times `extend_transfer` has restarted the current leadership transfer.
    extensions: u32,
    /// Whether an operator has chosen the successor of the current leadership transfer.
    is_chosen: bool,
}

#[derive(Clone, Copy)]
struct Follower {
    /// The follower's applied index and health, as attached to its heartbeat reply.
    report: Option<MemberReport>,
    tick: u64,
}

/// An empty log entry that a leader appends when its own disk or store hangs. The entry shows which followers can still
/// apply entries, and so could take over.
#[derive(Clone, Copy)]
struct Probe {
    index: u64,
    tick: u64,
    /// Whether the leader has already tried to transfer leadership to a follower that applied this entry. For a second
    /// attempt, the leader must append a new entry.
    is_used: bool,
}

/// Detects that a counter has stopped advancing.
#[derive(Default)]
struct Progress {
    value: Option<u64>,
    /// The tick at which `value` last changed.
    since_tick: u64,
}

impl Progress {
    /// Records the counter's current value, and returns for how many ticks it has not changed. The caller passes `None`
    /// if no work is pending. The result is then 0, because the counter is not expected to advance.
    fn observe(&mut self, value: Option<u64>, tick: u64) -> u64 {
        if value != self.value {
            *self = Self { value, since_tick: tick };
        }
        if value.is_some() { tick - self.since_tick } else { 0 }
    }
}

impl LeaderTransfer {
    /// Forgets the followers' heartbeat replies and any search for a successor, after a change of leader or term.
    pub(super) fn handle_role_change(&mut self) {
        self.followers.clear();
        self.commits.clear();
        self.probe = None;
    }

    /// Records a follower's reply to a heartbeat.
    pub(super) fn record_heartbeat_reply(&mut self, from: u64, report: Option<MemberReport>, tick: u64) {
        self.followers.insert(from, Follower { report, tick });
    }

    /// Records a leader's commit index. Runs once per tick.
    pub(super) fn note_commit(&mut self, core: &NodeCore) {
        if self.commits.len() > core.config.election_ticks {
            self.commits.pop_front();
        }
        self.commits.push_back(core.raft.commit());
    }

    /// Returns the index that a follower must have to count as caught up: the commit index of one election timeout ago.
    ///
    /// Under steady writes a follower always seems one round trip behind. The election timeout is the operator's bound
    /// for a round trip, so a follower that keeps up passes however far away it is.
    pub(super) fn caught_up_index(&self) -> Option<u64> {
        self.commits.front().copied().filter(|_| self.commits.len() > 1)
    }

    fn report_of(&self, id: u64) -> Option<MemberReport> {
        self.followers.get(&id)?.report
    }

    pub(super) fn is_stalled(&self, core: &NodeCore) -> bool {
        self.stalled_ticks >= core.config.election_ticks as u64
    }

    /// Returns whether a follower has replied within the last `timeouts` election timeouts.
    pub(super) fn replied_within(&self, core: &NodeCore, id: u64, timeouts: u64) -> bool {
        let ticks = timeouts * core.config.election_ticks as u64;
        let is_recent = |follower: &Follower| core.ticks < follower.tick + ticks;
        core.raft.is_active(id) || self.followers.get(&id).is_some_and(is_recent)
    }

    fn may_succeed(&self, id: u64) -> bool {
        !self.report_of(id).is_some_and(|report| report.stalled)
    }

    /// Returns the priority of a follower that has replied within an election timeout, is not stalled, and has caught up.
    pub(super) fn priority_if_current(&self, core: &NodeCore, id: u64) -> Option<i64> {
        let (Follower { report, tick }, index) = (*self.followers.get(&id)?, self.caught_up_index()?);
        let is_recent = core.ticks < tick + core.config.election_ticks as u64;
        report.filter(|report| is_recent && !report.stalled && report.applied >= index).map(|report| report.priority)
    }

    /// Returns whether a follower has reported that it applied the entry at `index`.
    pub(super) fn has_applied(&self, id: u64, index: u64) -> bool {
        self.report_of(id).is_some_and(|report| report.applied >= index)
    }

    /// Chooses the next leader among the other voters that `is_fit` accepts. Skips voters that report a hanging disk or a hanging
    /// or corrupt store. Prefers a voter that has replied recently, then the highest priority, then the highest applied index,
    /// then the longest log.
    fn best_successor(&self, core: &NodeCore, is_fit: impl Fn(u64) -> bool) -> Option<u64> {
        let candidates = core.raft.other_voters().into_iter().filter(|&id| self.may_succeed(id) && is_fit(id));
        candidates.max_by_key(|&id| {
            let applied = self.report_of(id).map(|report| report.applied);
            // The priority of a voter that is still catching up does not count, because writes would wait for it.
            let priority = self.priority_if_current(core, id);
            (self.replied_within(core, id, 1), priority, applied, core.raft.matched(id), Reverse(id))
        })
    }

    /// Transfers leadership to the voter `to`, or to the best successor if `to` is 0. Never transfers it to a voter that reports
    /// a hanging disk or a hanging or corrupt store.
    pub(super) fn transfer_leader(&mut self, core: &mut NodeCore, to: u64) {
        if let Some(to) = self.best_successor(core, |id| to == 0 || id == to) {
            (self.extensions, self.is_chosen) = (0, false);
            core.raft.transfer_leader(to);
        }
    }

    /// Works like [`Self::transfer_leader`], for a request from outside. A successor that it names is an operator's choice.
    pub(super) fn transfer_on_request(&mut self, core: &mut NodeCore, to: u64) {
        self.transfer_leader(core, to);
        self.is_chosen = core.raft.transferee() == Some(to);
    }

    /// Returns whether an operator has chosen the successor of the current transfer.
    pub(super) fn is_chosen(&self) -> bool {
        self.is_chosen
    }

    /// Restarts a leadership transfer that has timed out, if the successor `to` is still likely to take over.
    ///
    /// Raft aborts a transfer after one election timeout, which is dangerous if the successor is merely slow. After the
    /// abort, the leader appends new entries. The successor then campaigns, and its higher term deposes the leader. But
    /// the successor lacks the new entries, so it loses the election and the cluster has no leader. Restarting the
    /// transfer prevents this, because a leader appends nothing during a transfer.
    pub(super) fn extend_transfer(&mut self, core: &mut NodeCore, to: u64) {
        let is_aborted = core.raft.can_propose();
        let has_caught_up = core.raft.matched(to) == Some(core.raft.last_index());
        // Choose how many times the transfer may be restarted, and for how many election timeouts the successor may be
        // silent.
        //
        // A successor that has caught up may already be a candidate, and a candidate sends nothing until its own vote
        // is on disk. That can take two slow fsyncs: one that is already running, and one for the vote. So such a
        // successor may be silent for two timeouts.
        let (extensions_max, timeouts) = if has_caught_up { (EXTENSIONS_MAX, 2) } else { (CATCH_UP_EXTENSIONS_MAX, 1) };
        let is_coming = self.replied_within(core, to, timeouts) && self.may_succeed(to);

        if is_aborted && self.extensions < extensions_max && is_coming {
            self.extensions += 1;
            core.raft.transfer_leader(to);
        }
    }

    /// Checks the progress of the disk and the store, once per tick. If syncing a write or applying an entry takes
    /// longer than an election timeout, a leader tries to transfer leadership to a healthy follower.
    pub(super) fn transfer_leadership_when_stalled(&mut self, core: &mut NodeCore, writes: &Writes) {
        let writing = writes.is_writing().then_some(writes.durable_number());
        let applying = (core.applied < core.raft.dispatched_index()).then_some(core.applied);
        self.stalled_ticks = self.disk.observe(writing, core.ticks).max(self.store.observe(applying, core.ticks));
        if !self.is_stalled(core) {
            self.probe = None;
            return;
        }

        // Append a probe: an empty entry that shows which followers can still apply entries. Replace the probe when it
        // gets old, because a follower that applied it may have stalled since. Do not replace a probe that is still
        // uncommitted: entries commit in order, so a new probe would only wait behind it.
        let age_max = 4 * core.config.election_ticks as u64;
        let commit = core.raft.commit();
        self.probe.take_if(|probe| core.ticks >= probe.tick + age_max && commit >= probe.index);
        if self.probe.is_none() && core.raft.propose(Bytes::new()) {
            self.probe = Some(Probe { index: core.raft.last_index(), tick: core.ticks, is_used: false });
        }

        // Transfer leadership to a follower that has applied the probe entry.
        let Some(probe) = self.probe.filter(|probe| !probe.is_used) else { return };
        let has_applied = |id: u64| self.report_of(id).is_some_and(|report| report.applied >= probe.index);
        if let Some(to) = self.best_successor(core, has_applied) {
            self.probe = Some(Probe { is_used: true, ..probe });
            self.transfer_leader(core, to);
        }
    }
}
