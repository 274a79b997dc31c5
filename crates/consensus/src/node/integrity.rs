//! Detects a store that cannot be trusted, and replaces it with another member's store.
//!
//! The leader periodically starts a round in which all members report a digest of their state through the log. [`quorate_store`]
//! compares the digests. A member with a corrupt store raises a CORRUPT alarm for itself and asks the other members for a copy of
//! their store. Until the copy arrives, [`crate::apply`] holds back the committed entries.
//!
//! The repair does not involve Raft's log. The member keeps voting and acknowledging entries, so the quorum is not
//! weakened. A store is replaced only by a store that has applied at least as many entries.

use super::leader_transfer::LeaderTransfer;
use super::node_core::NodeCore;
use super::writes::Writes;
use crate::api::{Effect, SnapshotPoint};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{DigestCheck, DigestReport, RaftMessage, RepairRequest};
use quorate_store::auth::cluster_caller;
use std::collections::BTreeMap;

/// The `message_type` of a snapshot that is sent to replace another member's corrupt store. It is not one of Raft's types, and
/// these messages are never passed to Raft.
const REPAIR: u32 = 1_000;
/// How long a member with a corrupt store waits for a replacement store before it asks the next member, in election timeouts.
///
/// If the transfer takes longer, the next member starts to send its store too. That is harmless, because the receiver
/// refuses a second transfer while the first one is running.
const REPAIR_RETRY_ELECTIONS: u64 = 10;

/// The state for detecting and replacing a corrupt store: the periodic comparison of the members' data (digest rounds), this
/// member's CORRUPT alarm, and the requests for a replacement store.
#[derive(Default)]
pub(super) struct Integrity {
    /// Whether the store stays in use with corrupt records. That only raises the alarm.
    is_damaged: bool,
    /// Whether the store's list of active alarms has a CORRUPT alarm for this member.
    is_alarmed: bool,
    /// The replacement store that is being installed.
    installing: Option<SnapshotPoint>,
    /// The earliest tick at which this member may again propose to raise or clear its CORRUPT alarm.
    alarm_tick: u64,
    /// The earliest tick at which this member may again ask another member for a replacement store.
    next_request_tick: u64,
    /// Number of requests for a replacement store that this member has sent. It selects the next member to ask.
    requests_sent: usize,
    /// Whether this member has already reported, with [`Effect::NoRepairSource`], that no other member can supply a replacement
    /// for its corrupt store.
    has_reported_no_source: bool,
    /// The members that want a copy of this member's store to replace their corrupt one. The value is the requester's applied
    /// index, which the copy must have reached.
    requesters: BTreeMap<u64, u64>,
    /// Index of the newest committed entry that may change the store's data. The leader skips its periodic comparison
    /// of the members' data if this index has not advanced since the previous comparison.
    changed_at: u64,
    rounds: DigestRounds,
}

/// The state from which a leader decides when to start a digest round, in which all members report a hash of their data
/// for comparison.
#[derive(Default)]
struct DigestRounds {
    next_ms: u64,
    /// The commit index when the leader started the newest comparison of the members' data. That comparison covers all
    /// entries up to this index.
    opened_at: Option<u64>,
    /// The members that were behind the commit index when the leader last asked all members for a hash of their data.
    /// When one of them has caught up, the leader asks again. The reason is that the member may have caught up through
    /// a snapshot, and so skipped the `DigestCheck` entry that asked for its hash.
    lagging: Vec<u64>,
}

/// Returns whether the message announces a snapshot that replaces a corrupt store, as opposed to a Raft snapshot.
pub(super) fn is_repair(message: &RaftMessage) -> bool {
    message.message_type == REPAIR
}

impl Integrity {
    /// Marks the store as corrupt, proposes a CORRUPT alarm for this member, and asks another member for a replacement store.
    pub(super) fn store_quarantined(&mut self, core: &mut NodeCore, leader_transfer: &mut LeaderTransfer, now_ms: u64) {
        if !std::mem::replace(&mut core.is_store_quarantined, true) {
            self.alarm_tick = core.ticks;
            self.next_request_tick = core.ticks;
            self.tick_store_repair(core, leader_transfer, now_ms);
        }
    }

    /// Makes the next tick propose a CORRUPT alarm for this member. The store stays in use.
    pub(super) fn store_damaged(&mut self) {
        self.is_damaged = true;
    }

    /// Marks the store as intact. The next tick then proposes to clear this member's CORRUPT alarm, if it is raised.
    pub(super) fn store_intact(&mut self, core: &mut NodeCore) {
        core.is_store_quarantined = false;
        self.is_damaged = false;
        self.has_reported_no_source = false;
        self.alarm_tick = core.ticks;
    }

    /// Records whether the store's list of active alarms has a CORRUPT alarm for this member.
    pub(super) fn own_alarm(&mut self, core: &NodeCore, is_active: bool) {
        if std::mem::replace(&mut self.is_alarmed, is_active) != is_active {
            self.alarm_tick = core.ticks;
        }
    }

    /// Records that the committed entry at `index` may change the store's data. The leader's periodic comparison of the
    /// members' data uses this to tell whether there is anything new to compare.
    pub(super) fn state_changes(&mut self, index: u64) {
        self.changed_at = index;
    }

    /// Runs once per tick. A leader starts a comparison of the members' data if one is due. Every member keeps its CORRUPT alarm
    /// up to date, and requests a replacement for its store if the store is corrupt.
    pub(super) fn tick(&mut self, core: &mut NodeCore, leader_transfer: &mut LeaderTransfer, now_ms: u64) {
        self.start_digest_round(core, now_ms);
        self.tick_store_repair(core, leader_transfer, now_ms);
    }

    /// Starts a digest round if this member leads and a round is due. The leader proposes a `DigestCheck` entry. Each
    /// member that applies the entry reports a hash of its data, so that the hashes can be compared.
    fn start_digest_round(&mut self, core: &mut NodeCore, now_ms: u64) {
        let interval_ms = core.config.digest_interval_ms;
        let commit = core.raft.commit();
        let rounds = &mut self.rounds;
        if interval_ms == 0 || !core.raft.can_propose() {
            *rounds = DigestRounds { next_ms: now_ms.saturating_add(interval_ms), ..DigestRounds::default() };
            return;
        }
        if now_ms < rounds.next_ms {
            return;
        }
        rounds.next_ms = now_ms.saturating_add(interval_ms);

        // Compare the members' data again in two cases:
        // - The data may have changed since the previous comparison.
        // - A member was behind at the previous comparison, and has now caught up. If it caught up through a snapshot,
        //   it skipped the previous `DigestCheck` entry, so its data is still unchecked.
        let has_all = |id: &u64| core.raft.matched(*id) >= Some(commit);
        let is_compared = rounds.opened_at.is_some_and(|opened_at| self.changed_at <= opened_at);
        if !is_compared || rounds.lagging.iter().any(has_all) {
            rounds.opened_at = Some(commit);
            let members = core.raft.members().iter().map(|member| member.id);
            rounds.lagging = members.filter(|id| !has_all(id)).collect();
            core.proposals.add_own(now_ms, Operation::DigestCheck(DigestCheck {}), None);
        }
    }

    /// Proposes to raise this member's CORRUPT alarm if its store is corrupt, and to clear the alarm if the store is intact. Also
    /// requests a replacement for a corrupt store.
    fn tick_store_repair(&mut self, core: &mut NodeCore, leader_transfer: &mut LeaderTransfer, now_ms: u64) {
        let election_ticks = core.config.election_ticks as u64;
        let needs_alarm = core.is_store_quarantined || self.is_damaged;
        if needs_alarm != self.is_alarmed && core.ticks >= self.alarm_tick {
            self.alarm_tick = core.ticks + election_ticks;
            let action = if needs_alarm { AlarmAction::Activate } else { AlarmAction::Deactivate };
            let request =
                AlarmRequest { action: action as i32, member_id: core.config.id, alarm: AlarmType::Corrupt as i32 };
            core.proposals.add_own(now_ms, Operation::Alarm(request), Some(cluster_caller()));
        }

        if core.is_store_quarantined {
            core.raft.store_stopped();
        }
        if core.is_store_quarantined && !self.has_reported_no_source && is_alone(core) {
            self.has_reported_no_source = true;
            core.effects.push(Effect::NoRepairSource);
        }
        if core.is_store_quarantined && !self.is_repairing() && core.ticks >= self.next_request_tick {
            self.next_request_tick = core.ticks + REPAIR_RETRY_ELECTIONS * election_ticks;
            self.request_repair(core, leader_transfer);
        }
    }

    /// Asks one other member for a replacement store. Successive calls cycle through the members, starting with the leader. If
    /// this member leads, it also transfers leadership, because it cannot serve clients from a corrupt store.
    fn request_repair(&mut self, core: &mut NodeCore, leader_transfer: &mut LeaderTransfer) {
        let others = core.others_leader_first();
        if others.is_empty() {
            return;
        }

        leader_transfer.transfer_leader(core, 0);
        let to = others[self.requests_sent % others.len()];
        self.requests_sent += 1;
        core.send_kind(to, Kind::RepairRequest(RepairRequest { index: core.applied }));
    }

    /// Records that the member `from` wants a copy of this member's store to replace its own corrupt store.
    pub(super) fn handle_repair_request(&mut self, core: &NodeCore, from: u64, request: RepairRequest) {
        if core.raft.members().get(from).is_some() {
            self.requesters.insert(from, request.index);
        }
    }

    /// Returns whether this member should build a snapshot to replace another member's corrupt store.
    pub(super) fn wants_repair_built(&self, core: &NodeCore) -> bool {
        !core.is_store_quarantined && self.requesters.values().any(|&index| index <= core.applied)
    }

    /// Sends the snapshot at `point` to the members that asked for a replacement store. A member that has applied more
    /// entries than the snapshot contains keeps waiting for a newer one.
    pub(super) fn send_repairs(&mut self, core: &mut NodeCore, point: &SnapshotPoint) {
        let (ready, waiting) = std::mem::take(&mut self.requesters)
            .into_iter()
            .partition(|&(_, index)| index <= point.index && !core.is_store_quarantined);
        self.requesters = waiting;

        let ready: BTreeMap<u64, u64> = ready;
        for to in ready.into_keys() {
            let message = RaftMessage {
                message_type: REPAIR,
                from: core.config.id,
                to,
                snapshot: Some(point.clone().into()),
                ..RaftMessage::default()
            };
            core.effects.push(Effect::SendSnapshot { to, message });
        }
    }

    /// Installs the snapshot that another member sent to replace this member's corrupt store. Ignores the snapshot if the store
    /// is no longer corrupt, if another snapshot is being installed, or if it would move the applied index back.
    pub(super) fn repair_arrived(&mut self, core: &mut NodeCore, writes: &Writes, message: &RaftMessage) {
        let Some(meta) = &message.snapshot else { return };
        let is_wanted = core.is_store_quarantined && self.installing.is_none() && !writes.is_installing();
        if is_wanted && meta.index >= core.applied {
            let point = SnapshotPoint::from(meta.clone());
            self.installing = Some(point.clone());
            core.effects.push(Effect::InstallSnapshot(point));
        }
    }

    /// Returns whether a replacement store is being installed. No other snapshot may be installed in the meantime.
    pub(super) fn is_repairing(&self) -> bool {
        self.installing.is_some()
    }

    /// Records that the snapshot at `index` has replaced the store. Returns `true` if this member had requested the snapshot to
    /// replace its corrupt store, and `false` for an ordinary Raft snapshot.
    pub(super) fn store_replaced(&mut self, core: &mut NodeCore, index: u64) -> bool {
        self.store_intact(core);
        self.installing.take_if(|point| point.index == index).is_some()
    }
}

/// Proposes a report of `digest`, the hash of this member's data at the log entry `index`. Members compare these
/// reports to detect a store that differs from the others.
pub(super) fn report_digest(core: &mut NodeCore, now_ms: u64, index: u64, digest: u64) {
    let report = DigestReport { member_id: core.config.id, index, digest };
    core.proposals.add_own(now_ms, Operation::DigestReport(report), None);
}

/// Returns whether this member leads and no other member could supply a replacement store. There are two such
/// cases:
/// - All other members are reachable, but so far behind that they need a snapshot themselves.
/// - There are no other members. A new leader knows this only after it has committed an entry in its own term.
///   Until then, its log may hold an uncommitted entry that adds a member.
fn is_alone(core: &NodeCore) -> bool {
    let mut others = core.raft.members().iter().filter(|member| member.id != core.config.id).peekable();
    core.raft.is_leader()
        && (others.peek().is_some() || core.raft.committed_in_term())
        && others.all(|other| core.raft.needs_snapshot(other.id))
}
