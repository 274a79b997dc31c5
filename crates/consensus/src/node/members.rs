//! The leader's side of membership changes: when it proposes a change, refuses it, or starts one by itself.
//!
//! The leader proposes one change at a time, and checks that a learner has caught up before it is promoted. Replacing a
//! voter takes two entries. The first begins a joint configuration, in which the old and the new voters decide
//! together. The second ends it, and may come from a later leader. The rules that all members check when a change is
//! committed are in [`quorate_store::meta::members`].
//!
//! A leader does not propose the entry that removes it from the voters. It transfers leadership first, and its successor proposes
//! the entry.

use super::leader_transfer::LeaderTransfer;
use super::leases::Leases;
use super::node_core::NodeCore;
use crate::api::{Effect, Refusal};
use crate::proposals::Origin;
use crate::raft_adapter::{ConfChangeStep, Joint};
use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::forward_refused::Reason;
use quorate_proto::quoratepb::member_change::Action;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{ForwardRefused, MemberChange};
use quorate_store::meta::members::decode_change;

/// The values of Raft's `ConfChangeType`.
const MAKE_VOTER: u32 = 0;
const REMOVE: u32 = 1;
const MAKE_LEARNER: u32 = 2;
/// Ticks that a leader waits before it transfers leadership, when it is being replaced by a newly promoted learner. The
/// learner needs this time to hear that it is a voter, because only a voter can campaign.
const JOINT_TICKS: u64 = 2;
/// A learner may be promoted once its last log index is at least this many tenths of the leader's last index. etcd uses
/// the same threshold.
const READY_TENTHS: u64 = 9;

/// The leader's state for membership changes.
#[derive(Default)]
pub(super) struct Changes {
    /// Number of ticks since this member became the leader.
    led_ticks: u64,
    /// The tick at which this leader last tried to transfer leadership for a membership change. A change that removes
    /// the leader needs such a transfer, so that the next leader can carry out the removal.
    last_transfer_tick: Option<u64>,
    /// The tick at which this leader noticed that it is being replaced: the cluster is in a joint configuration (old
    /// and new voters), and the leader is only among the old voters.
    leaving_since: Option<u64>,
}

/// The leader's decision about a waiting membership change.
enum Decision {
    Propose(Vec<ConfChangeStep>),
    Refuse(Refusal),
    /// The change removes or replaces this leader, so a successor must propose it.
    TransferLeadership,
}

impl Changes {
    /// Proposes the entry that ends a joint configuration, if one is active. Otherwise proposes the waiting membership
    /// changes, one at a time.
    pub(super) fn advance(&mut self, core: &mut NodeCore, leases: &Leases, leader_transfer: &mut LeaderTransfer) {
        let is_wanted = core.raft.joint() != Joint::No || core.proposals.next_change().is_some();
        if !is_wanted || !leases.are_replicated(core) {
            return;
        }

        core.raft.propose_leave();
        while core.raft.can_change_members()
            && core.raft.joint() == Joint::No
            && let Some(command) = core.proposals.next_change()
        {
            let Some(Operation::MemberChange(change)) = &command.operation else {
                unreachable!("the queue of changes holds changes")
            };
            match decide_change(core, change) {
                Decision::Propose(steps) => {
                    let context = Bytes::from(command.encode_to_vec());
                    if !core.raft.propose_change(steps, context) {
                        return;
                    }
                    core.proposals.take_change();
                }
                Decision::Refuse(reason) => {
                    if let Some((id, origin)) = core.proposals.take_change() {
                        refuse_change(core, id, origin, reason);
                    }
                }
                Decision::TransferLeadership => {
                    self.transfer_leadership_for_change(core, leader_transfer);
                    return;
                }
            }
        }
    }

    fn transfer_leadership_for_change(&mut self, core: &mut NodeCore, leader_transfer: &mut LeaderTransfer) {
        let retry_ticks = 2 * core.config.election_ticks as u64;
        if self.last_transfer_tick.is_none_or(|tick| core.ticks >= tick + retry_ticks) {
            self.last_transfer_tick = Some(core.ticks);
            leader_transfer.transfer_leader(core, 0);
        }
    }

    /// Transfers leadership if this leader is being replaced as a voter. Runs once per tick.
    ///
    /// During the replacement, the cluster is in a joint configuration, and this leader is only among the old voters.
    /// The transfer starts after `JOINT_TICKS` in that state. The next leader proposes the entry that ends the joint
    /// configuration.
    pub(super) fn transfer_leadership_when_replaced(
        &mut self,
        core: &mut NodeCore,
        leader_transfer: &mut LeaderTransfer,
    ) {
        if core.raft.joint() != Joint::Leaving || !core.raft.can_change_members() {
            self.leaving_since = None;
        } else if core.ticks >= *self.leaving_since.get_or_insert(core.ticks) + JOINT_TICKS {
            self.transfer_leadership_for_change(core, leader_transfer);
        }
    }

    /// Promotes a learner that is marked for automatic promotion, once it has all entries that were committed one
    /// election timeout ago. If the learner replaces a voter, the same change removes that voter.
    pub(super) fn promote_caught_up(&mut self, core: &mut NodeCore, leader_transfer: &LeaderTransfer, now_ms: u64) {
        self.led_ticks += 1;
        let Some(caught_up) = leader_transfer.caught_up_index() else { return };

        if !core.raft.can_change_members() || core.proposals.next_change().is_some() {
            return;
        }

        // A member that lost its data rejoins as a learner with a new id, while its old id is still a voter. The
        // learner may replace that voter only if the voter is silent, that is, has stopped replying. A new leader waits
        // one election timeout before it calls any voter silent, because the first replies may still be on their way.
        let is_silent = |voter: u64| {
            voter != core.config.id
                && self.led_ticks > core.config.election_ticks as u64
                && !leader_transfer.replied_within(core, voter, 2)
        };
        let is_ready = |&(id, voter): &(u64, u64)| {
            let has_caught_up = core.raft.is_active(id) && core.raft.matched(id).is_some_and(|has| has >= caught_up);
            has_caught_up && (!core.raft.members().is_rejoining(id) || is_silent(voter))
        };

        if let Some((id, replaces)) = core.raft.members().auto_promoted().find(is_ready) {
            let member = Some(Member { id, ..Member::default() });
            let change = MemberChange { member, action: Action::Promote as i32, replaces, ..MemberChange::default() };
            core.proposals.add_own(now_ms, Operation::MemberChange(change), None);
        }
    }
}

/// Decides whether this leader proposes a membership change, refuses it, or leaves it to the next leader.
fn decide_change(core: &NodeCore, change: &MemberChange) -> Decision {
    let members = core.raft.members();
    let id = change.member.as_ref().map_or(0, |member| member.id);
    let is_learner = match change.action() {
        Action::Add => change.member.as_ref().is_some_and(|member| member.is_learner),
        Action::Update => members.get(id).is_some_and(|member| member.is_learner),
        Action::Promote | Action::Remove => false,
    };

    match change.action() {
        Action::Remove if id == core.config.id && members.check(change).is_ok() => {
            return Decision::TransferLeadership;
        }
        // This change promotes a learner and removes this leader, so the next leader must propose it. But if this
        // leader is the only voter, no other member can lead yet. It then proposes the change itself, and
        // `transfer_leadership_when_replaced` transfers leadership afterwards.
        Action::Promote
            if change.replaces == core.config.id && members.check(change).is_ok() && !core.raft.is_sole_voter() =>
        {
            return Decision::TransferLeadership;
        }
        // A replica cannot be promoted. Skip the check of its lag, so that the caller gets the permanent error from commit
        // time.
        Action::Promote if members.get(id).is_some_and(|member| member.is_replica) => {}
        Action::Promote => {
            let own = core.raft.matched(core.config.id).unwrap_or(0);
            match core.raft.matched(id) {
                None => return Decision::Refuse(Refusal::MemberNotFound),
                Some(matched) if matched * 10 < own * READY_TENTHS => {
                    return Decision::Refuse(Refusal::LearnerNotReady);
                }
                Some(_) => {}
            }
        }
        Action::Add | Action::Remove | Action::Update => {}
    }

    // Translate the change into Raft's steps. Replacing a voter takes two steps, which Raft carries out together as
    // a joint change: promote the learner, and remove the voter.
    let change_type = match change.action() {
        Action::Remove => REMOVE,
        _ if is_learner => MAKE_LEARNER,
        _ => MAKE_VOTER,
    };
    let mut steps = vec![ConfChangeStep { change_type, node_id: id }];
    if change.action() == Action::Promote && change.replaces != 0 {
        steps.push(ConfChangeStep { change_type: REMOVE, node_id: change.replaces });
    }
    Decision::Propose(steps)
}

fn refuse_change(core: &mut NodeCore, id: u64, origin: Origin, reason: Refusal) {
    match origin {
        Origin::Here if id == 0 => {}
        Origin::Here => core.effects.push(Effect::Refused { ids: vec![id], reason }),
        Origin::Forwarded { from, incarnation, .. } => {
            let reason = match reason {
                Refusal::LearnerNotReady => Reason::LearnerNotReady,
                _ => Reason::MemberNotFound,
            };
            core.send_kind(from, Kind::ForwardRefused(ForwardRefused { id, incarnation, reason: reason as i32 }));
        }
    }
}

/// Handles the leader's refusal of a membership change that this member forwarded. Passes the refusal on to the
/// local caller.
pub(super) fn handle_refusal(core: &mut NodeCore, from: u64, refused: &ForwardRefused) {
    if core.proposals.forward_refused(from, &core.config, refused) {
        let reason = match refused.reason() {
            Reason::LearnerNotReady => Refusal::LearnerNotReady,
            Reason::MemberNotFound => Refusal::MemberNotFound,
        };
        core.effects.push(Effect::Refused { ids: vec![refused.id], reason });
    }
}

/// Stops tracking a forwarded membership change once its entry is committed. This includes a change that has no
/// effect because it fails the checks that every member runs at commit time.
pub(super) fn change_committed(core: &mut NodeCore, change: &Bytes) {
    let (id, _) = decode_change(change.clone());
    core.proposals.committed_change(id);
}
