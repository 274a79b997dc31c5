//! Detects a store that cannot be trusted, and replaces it with another member's store.
//!
//! The leader periodically starts a round in which all members report a digest of their state through the log. [`quorate_store`]
//! compares the digests. A member with a corrupt store raises a CORRUPT alarm for itself and asks the other members for a copy of
//! their store. Until the copy arrives, [`crate::apply`] holds back the committed entries.
//!
//! The repair does not involve Raft's log. The member keeps voting and acknowledging entries, so the quorum is not
//! weakened. A store is replaced only by a store that has applied at least as many entries.

use super::leader_transfer::LeaderTransfer;
use super::replica::Replica;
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
const ASK_ELECTIONS: u64 = 10;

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
    ask_tick: u64,
    /// Number of requests for a replacement store that this member has sent. It selects the next member to ask.
    asked: usize,
    /// Whether this member has already reported, with [`Effect::NoRepairSource`], that no other member can supply a replacement
    /// for its corrupt store.
    is_given_up: bool,
    /// The members that want a copy of this member's store to replace their corrupt one. The value is the requester's applied
    /// index, which the copy must have reached.
    askers: BTreeMap<u64, u64>,
    /// Index of the newest committed entry that may change the store's data. The leader skips its periodic comparison
    /// of the members' data if this index has not advanced since the previous comparison.
    changed_at: u64,
    rounds: Rounds,
}

/// The state from which a leader decides when to start a digest round, in which all members report a hash of their data
/// for comparison.
#[derive(Default)]
struct Rounds {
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
    pub(super) fn store_broken(&mut self, replica: &mut Replica, leader_transfer: &mut LeaderTransfer, now_ms: u64) {
        if !std::mem::replace(&mut replica.is_store_broken, true) {
            self.alarm_tick = replica.ticks;
            self.ask_tick = replica.ticks;
            self.tick_store_repair(replica, leader_transfer, now_ms);
        }
    }

    /// Lets the next tick propose a CORRUPT alarm for this member, which goes on as before.
    pub(super) fn store_damaged(&mut self) {
        self.is_damaged = true;
    }

    /// Marks the store as intact. The next tick then proposes to clear this member's CORRUPT alarm, if it is raised.
    pub(super) fn store_whole(&mut self, replica: &mut Replica) {
        replica.is_store_broken = false;
        self.is_damaged = false;
        self.is_given_up = false;
        self.alarm_tick = replica.ticks;
    }

    /// Records whether the store's list of active alarms has a CORRUPT alarm for this member.
    pub(super) fn own_alarm(&mut self, replica: &Replica, stands: bool) {
        if std::mem::replace(&mut self.is_alarmed, stands) != stands {
            self.alarm_tick = replica.ticks;
        }
    }

    /// Records that the committed entry at `index` may change the store's data. The leader's periodic comparison of the
    /// members' data uses this to tell whether there is anything new to compare.
    pub(super) fn state_changes(&mut self, index: u64) {
        self.changed_at = index;
    }

    /// Runs once per tick. A leader starts a comparison of the members' data if one is due. Every member keeps its CORRUPT alarm
    /// up to date, and requests a replacement for its store if the store is corrupt.
    pub(super) fn tick(&mut self, replica: &mut Replica, leader_transfer: &mut LeaderTransfer, now_ms: u64) {
        self.open_round(replica, now_ms);
        self.tick_store_repair(replica, leader_transfer, now_ms);
    }

    /// Starts a digest round if this member leads and a round is due. The leader proposes a `DigestCheck` entry. Each
    /// member that applies the entry reports a hash of its data, so that the hashes can be compared.
    fn open_round(&mut self, replica: &mut Replica, now_ms: u64) {
        let interval_ms = replica.config.digest_interval_ms;
        let commit = replica.consensus.commit();
        let rounds = &mut self.rounds;
        if interval_ms == 0 || !replica.consensus.can_propose() {
            *rounds = Rounds { next_ms: now_ms.saturating_add(interval_ms), ..Rounds::default() };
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
        let has_all = |id: &u64| replica.consensus.matched(*id) >= Some(commit);
        let is_compared = rounds.opened_at.is_some_and(|opened_at| self.changed_at <= opened_at);
        if !is_compared || rounds.lagging.iter().any(has_all) {
            rounds.opened_at = Some(commit);
            let members = replica.consensus.members().iter().map(|member| member.id);
            rounds.lagging = members.filter(|id| !has_all(id)).collect();
            replica.proposals.add_own(now_ms, Operation::DigestCheck(DigestCheck {}), None);
        }
    }

    /// Proposes to raise this member's CORRUPT alarm if its store is corrupt, and to clear the alarm if the store is intact. Also
    /// requests a replacement for a corrupt store.
    fn tick_store_repair(&mut self, replica: &mut Replica, leader_transfer: &mut LeaderTransfer, now_ms: u64) {
        let election_ticks = replica.config.election_ticks as u64;
        let needs_alarm = replica.is_store_broken || self.is_damaged;
        if needs_alarm != self.is_alarmed && replica.ticks >= self.alarm_tick {
            self.alarm_tick = replica.ticks + election_ticks;
            let action = if needs_alarm { AlarmAction::Activate } else { AlarmAction::Deactivate };
            let request =
                AlarmRequest { action: action as i32, member_id: replica.config.id, alarm: AlarmType::Corrupt as i32 };
            replica.proposals.add_own(now_ms, Operation::Alarm(request), Some(cluster_caller()));
        }

        if replica.is_store_broken {
            replica.consensus.store_stopped();
        }
        if replica.is_store_broken && !self.is_given_up && is_alone(replica) {
            self.is_given_up = true;
            replica.effects.push(Effect::NoRepairSource);
        }
        if replica.is_store_broken && !self.is_repairing() && replica.ticks >= self.ask_tick {
            self.ask_tick = replica.ticks + ASK_ELECTIONS * election_ticks;
            self.ask_for_repair(replica, leader_transfer);
        }
    }

    /// Asks one other member for a replacement store. Successive calls cycle through the members, starting with the leader. If
    /// this member leads, it also transfers leadership, because it cannot serve clients from a corrupt store.
    fn ask_for_repair(&mut self, replica: &mut Replica, leader_transfer: &mut LeaderTransfer) {
        let others = replica.others_leader_first();
        if others.is_empty() {
            return;
        }

        leader_transfer.transfer_leader(replica, 0);
        let to = others[self.asked % others.len()];
        self.asked += 1;
        replica.send_kind(to, Kind::RepairRequest(RepairRequest { index: replica.applied }));
    }

    /// Records that the member `from` wants a copy of this member's store to replace its own corrupt store.
    pub(super) fn hear_repair_request(&mut self, replica: &Replica, from: u64, request: RepairRequest) {
        if replica.consensus.members().get(from).is_some() {
            self.askers.insert(from, request.index);
        }
    }

    /// Returns whether this member should build a snapshot to replace another member's corrupt store.
    pub(super) fn wants_repair_built(&self, replica: &Replica) -> bool {
        !replica.is_store_broken && self.askers.values().any(|&index| index <= replica.applied)
    }

    /// Sends the snapshot at `point` to the members that asked for a replacement store. A member that has applied more
    /// entries than the snapshot contains keeps waiting for a newer one.
    pub(super) fn send_repairs(&mut self, replica: &mut Replica, point: &SnapshotPoint) {
        let (ready, waiting) = std::mem::take(&mut self.askers)
            .into_iter()
            .partition(|&(_, index)| index <= point.index && !replica.is_store_broken);
        self.askers = waiting;

        let ready: BTreeMap<u64, u64> = ready;
        for to in ready.into_keys() {
            let message = RaftMessage {
                message_type: REPAIR,
                from: replica.config.id,
                to,
                snapshot: Some(point.clone().into()),
                ..RaftMessage::default()
            };
            replica.effects.push(Effect::SendSnapshot { to, message });
        }
    }

    /// Installs the snapshot that another member sent to replace this member's corrupt store. Ignores the snapshot if the store
    /// is no longer corrupt, if another snapshot is being installed, or if it would move the applied index back.
    pub(super) fn repair_arrived(&mut self, replica: &mut Replica, writes: &Writes, message: &RaftMessage) {
        let Some(meta) = &message.snapshot else { return };
        let is_wanted = replica.is_store_broken && self.installing.is_none() && !writes.is_installing();
        if is_wanted && meta.index >= replica.applied {
            let point = SnapshotPoint::from(meta.clone());
            self.installing = Some(point.clone());
            replica.effects.push(Effect::InstallSnapshot(point));
        }
    }

    /// Returns whether a replacement store is being installed. No other snapshot may be installed in the meantime.
    pub(super) fn is_repairing(&self) -> bool {
        self.installing.is_some()
    }

    /// Records that the snapshot at `index` has replaced the store. Returns `true` if this member had requested the snapshot to
    /// replace its corrupt store, and `false` for an ordinary Raft snapshot.
    pub(super) fn store_replaced(&mut self, replica: &mut Replica, index: u64) -> bool {
        self.store_whole(replica);
        self.installing.take_if(|point| point.index == index).is_some()
    }
}

/// Proposes a report of `digest`, the hash of this member's data at the log entry `index`. Members compare these
/// reports to detect a store that differs from the others.
pub(super) fn report_digest(replica: &mut Replica, now_ms: u64, index: u64, digest: u64) {
    let report = DigestReport { member_id: replica.config.id, index, digest };
    replica.proposals.add_own(now_ms, Operation::DigestReport(report), None);
}

/// Returns whether this member leads and no other member could supply a replacement store. There are two such
/// cases:
/// - All other members are reachable, but so far behind that they need a snapshot themselves.
/// - There are no other members. A new leader knows this only after it has committed an entry in its own term.
///   Until then, its log may hold an uncommitted entry that adds a member.
fn is_alone(replica: &Replica) -> bool {
    let mut others = replica.consensus.members().iter().filter(|member| member.id != replica.config.id).peekable();
    replica.consensus.is_leader()
        && (others.peek().is_some() || replica.consensus.committed_in_term())
        && others.all(|other| replica.consensus.needs_snapshot(other.id))
}
