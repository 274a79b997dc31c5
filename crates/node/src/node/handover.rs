//! Handing leadership over: on request, or because the leader's disk or store hangs.
//!
//! A leader goes on sending heartbeats while either hangs, so no election would relieve it. Invariant: it then hands over only to a
//! voter that has written and applied an entry from after the stall began. If all disks hang, the leader stays and renews leases.

use super::Node;
use bytes::Bytes;
use quorate_proto::quoratepb::MemberReport;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Election timeouts that a transfer gets beyond the first one, while the successor catches up and in all.
const CATCH_UP_EXTENSIONS_MAX: u32 = 1;
const EXTENSIONS_MAX: u32 = 3;

/// What is remembered between ticks.
#[derive(Default)]
pub(super) struct Handover {
    /// The number of the newest durable write while more is to be written.
    disk: Progress,
    /// The last applied index while more is to be applied.
    store: Progress,
    /// For how many ticks the slower of the two has not moved.
    stalled_ticks: u64,
    /// The followers' newest replies to heartbeats.
    followers: BTreeMap<u64, Follower>,
    probe: Option<Probe>,
    /// How often the transfer under way was extended.
    extensions: u32,
}

#[derive(Clone, Copy)]
struct Follower {
    /// `None`: a release up to 0.2.0, which tells nothing about its store.
    report: Option<MemberReport>,
    tick: u64,
}

/// An empty entry that a stalled leader wrote to see who can apply it.
#[derive(Clone, Copy)]
struct Probe {
    index: u64,
    tick: u64,
    is_used: bool,
}

/// Something that should change, and since which tick it did not.
#[derive(Default)]
struct Progress(Option<(u64, u64)>);

impl Progress {
    /// Takes the present value, `None` when there is nothing to wait for; answers for how many ticks it was the same.
    fn look(&mut self, value: Option<u64>, tick: u64) -> u64 {
        self.0 = value.map(|value| match self.0 {
            Some((known, since)) if known == value => (known, since),
            _ => (value, tick),
        });
        self.0.map_or(0, |(_, since)| tick - since)
    }
}

impl Handover {
    /// The leader or the term has changed.
    pub(super) fn change_role(&mut self) {
        self.followers.clear();
        self.probe = None;
    }

    /// A follower has replied to a heartbeat.
    pub(super) fn hear(&mut self, from: u64, report: Option<MemberReport>, tick: u64) {
        self.followers.insert(from, Follower { report, tick });
    }

    fn report_of(&self, id: u64) -> Option<MemberReport> {
        self.followers.get(&id)?.report
    }
}

impl Node {
    fn is_stalled(&self) -> bool {
        self.handover.stalled_ticks >= self.config.election_ticks as u64
    }

    /// What this member tells its leader about itself.
    pub(super) fn report(&self) -> MemberReport {
        let stalled = self.is_stalled() || self.is_store_broken();
        MemberReport { applied: self.applied, stalled, lease_copy: self.leases.copy.name() }
    }

    /// Whether a follower has replied within so many election timeouts.
    pub(super) fn is_heard(&self, id: u64, timeouts: u64) -> bool {
        let ticks = timeouts * self.config.election_ticks as u64;
        let is_recent = |follower: &Follower| self.ticks < follower.tick + ticks;
        self.consensus.is_active(id) || self.handover.followers.get(&id).is_some_and(is_recent)
    }

    fn may_succeed(&self, id: u64) -> bool {
        !self.handover.report_of(id).is_some_and(|report| report.stalled)
    }

    /// The voter that could serve soonest, among those that `is_fit` accepts.
    fn best_successor(&self, is_fit: impl Fn(u64) -> bool) -> Option<u64> {
        let candidates = self.consensus.other_voters().into_iter().filter(|&id| self.may_succeed(id) && is_fit(id));
        candidates.max_by_key(|&id| {
            let applied = self.handover.report_of(id).map(|report| report.applied);
            (self.is_heard(id, 1), applied, self.consensus.matched(id), Reverse(id))
        })
    }

    /// Hands leadership to a voter, unless that one is stalled; 0: to the best one.
    pub(super) fn transfer_leader(&mut self, to: u64) {
        if let Some(to) = self.best_successor(|id| to == 0 || id == to) {
            self.handover.extensions = 0;
            self.consensus.transfer_leader(to);
        }
    }

    /// Raft gives a transfer up after one election timeout, which a slow successor needs just to catch up. One that has caught up is
    /// syncing its vote: another entry now would let it depose this leader without being able to win.
    pub(super) fn extend_transfer(&mut self, to: u64) {
        let is_given_up = self.consensus.can_propose();
        let has_caught_up = self.consensus.matched(to) == Some(self.consensus.last_index());
        // A candidate is silent until its vote is durable, which may take the end of one sync and another.
        let (extensions_max, timeouts) = if has_caught_up { (EXTENSIONS_MAX, 2) } else { (CATCH_UP_EXTENSIONS_MAX, 1) };
        let is_coming = self.is_heard(to, timeouts) && self.may_succeed(to);
        if is_given_up && self.handover.extensions < extensions_max && is_coming {
            self.handover.extensions += 1;
            self.consensus.transfer_leader(to);
        }
    }

    /// Each tick: looks at disk and store. A leader whose sync or entry takes longer than an election timeout hands over.
    pub(super) fn hand_over_when_stalled(&mut self) {
        let writing = (!self.writes.is_empty()).then_some(self.write_persisted);
        let applying = (self.applied < self.consensus.handed_out()).then_some(self.applied);
        let Handover { disk, store, stalled_ticks, .. } = &mut self.handover;
        *stalled_ticks = disk.look(writing, self.ticks).max(store.look(applying, self.ticks));
        if !self.is_stalled() {
            self.handover.probe = None;
            return;
        }

        // A successor that applied an old probe may hang by now. While a probe is not committed, another would prove nothing.
        let age_max = 4 * self.config.election_ticks as u64;
        let commit = self.consensus.commit();
        self.handover.probe.take_if(|probe| self.ticks >= probe.tick + age_max && commit >= probe.index);
        if self.handover.probe.is_none() && self.consensus.propose(Bytes::new()) {
            self.handover.probe = Some(Probe { index: self.consensus.last_index(), tick: self.ticks, is_used: false });
        }

        let Some(probe) = self.handover.probe.filter(|probe| !probe.is_used) else { return };
        let has_applied = |id: u64| match self.handover.followers.get(&id) {
            Some(Follower { report: Some(report), .. }) => report.applied >= probe.index,
            Some(Follower { report: None, .. }) => self.consensus.matched(id) >= Some(probe.index),
            None => false,
        };
        if let Some(to) = self.best_successor(has_applied) {
            self.handover.probe = Some(Probe { is_used: true, ..probe });
            self.transfer_leader(to);
        }
    }
}
