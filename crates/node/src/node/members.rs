//! Changes of members: when the leader proposes one, which one it refuses, and which it asks for by itself.
//!
//! Owns the leader's judgement of progress (is the learner ready?) and its turn (one change at a time), and the end of joint
//! configurations: whoever leads in one leaves it, whoever began it. The rules that every member decides alike are
//! [`quorate_store::members`]'s. Invariant: a leader never proposes the entry that takes its own vote: it hands over first,
//! and its successor does.

use super::Node;
use crate::api::{Effect, Refusal};
use crate::consensus::{Joint, MembersStep};
use crate::proposals::Origin;
use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::forward_refused::Reason;
use quorate_proto::quoratepb::member_change::Action;
use quorate_proto::quoratepb::peer_message::Kind;
use quorate_proto::quoratepb::{ForwardRefused, MemberChange};
use quorate_store::members::decode_change;

/// Raft's numbers of its kinds of changes.
const MAKE_VOTER: u32 = 0;
const REMOVE: u32 = 1;
const MAKE_LEARNER: u32 = 2;
/// A leader that goes with a joint configuration hands over after so many ticks: by then its successor knows that it has a
/// vote, and may use it.
const JOINT_TICKS: u64 = 2;
/// A learner is ready when it has so many tenths of the leader's log, as in etcd.
const READY_TENTHS: u64 = 9;

/// What a leader remembers between ticks.
#[derive(Default)]
pub(super) struct Changes {
    /// The commit index one tick ago: a learner that has as much has caught up. `None` in a leader's first tick.
    commit_before: Option<u64>,
    /// For how many ticks this member has led.
    led_ticks: u64,
    /// When leadership was handed over for the sake of a removal, in ticks.
    handed_over: Option<u64>,
    /// Since when this leader is in a joint configuration that it can't leave itself, in ticks.
    goes_since: Option<u64>,
}

/// What becomes of a change that waits.
enum Judgement {
    Propose(Vec<MembersStep>),
    Refuse(Refusal),
    /// It is this leader's own removal.
    HandOver,
}

impl Node {
    /// Ends a change that takes two entries, then proposes the changes that wait, one at a time.
    pub(super) fn move_changes(&mut self) {
        let is_wanted = self.consensus.joint() != Joint::No || self.proposals.next_change().is_some();
        if !is_wanted || !self.are_leases_replicated() {
            return;
        }

        self.consensus.propose_leave();
        while self.consensus.can_change_members()
            && self.consensus.joint() == Joint::No
            && let Some(command) = self.proposals.next_change()
        {
            let Some(Operation::MemberChange(change)) = &command.operation else {
                unreachable!("the queue of changes holds changes")
            };
            match self.judge(change) {
                Judgement::Propose(steps) => {
                    let context = Bytes::from(command.encode_to_vec());
                    if !self.consensus.propose_change(steps, context) {
                        return;
                    }
                    self.proposals.take_change();
                }
                Judgement::Refuse(reason) => {
                    if let Some((id, origin)) = self.proposals.take_change() {
                        self.refuse_change(id, origin, reason);
                    }
                }
                Judgement::HandOver => {
                    self.hand_over_for_change();
                    return;
                }
            }
        }
    }

    fn hand_over_for_change(&mut self) {
        let retry_ticks = 2 * self.config.election_ticks as u64;
        if self.changes.handed_over.is_none_or(|tick| self.ticks >= tick + retry_ticks) {
            self.changes.handed_over = Some(self.ticks);
            self.transfer_leader(0);
        }
    }

    /// Each tick: a leader without a vote in the new configuration leaves the last step to one that has.
    pub(super) fn hand_over_when_replaced(&mut self) {
        if self.consensus.joint() != Joint::Goes || !self.consensus.can_change_members() {
            self.changes.goes_since = None;
        } else if self.ticks >= *self.changes.goes_since.get_or_insert(self.ticks) + JOINT_TICKS {
            self.hand_over_for_change();
        }
    }

    fn judge(&self, change: &MemberChange) -> Judgement {
        let members = self.consensus.members();
        let id = change.member.as_ref().map_or(0, |member| member.id);
        let is_learner = match change.action() {
            Action::Add => change.member.as_ref().is_some_and(|member| member.is_learner),
            Action::Update => members.get(id).is_some_and(|member| member.is_learner),
            Action::Promote | Action::Remove => false,
        };
        match change.action() {
            Action::Remove if id == self.config.id && members.check(change).is_ok() => return Judgement::HandOver,
            // The only voter has nobody to hand over to until the joint configuration.
            Action::Promote
                if change.replaces == self.config.id
                    && members.check(change).is_ok()
                    && !self.consensus.is_sole_voter() =>
            {
                return Judgement::HandOver;
            }
            Action::Promote => {
                let own = self.consensus.matched(self.config.id).unwrap_or(0);
                match self.consensus.matched(id) {
                    None => return Judgement::Refuse(Refusal::MemberNotFound),
                    Some(matched) if matched * 10 < own * READY_TENTHS => {
                        return Judgement::Refuse(Refusal::LearnerNotReady);
                    }
                    Some(_) => {}
                }
            }
            Action::Add | Action::Remove | Action::Update => {}
        }
        let change_type = match change.action() {
            Action::Remove => REMOVE,
            _ if is_learner => MAKE_LEARNER,
            _ => MAKE_VOTER,
        };
        let mut steps = vec![MembersStep { change_type, node_id: id }];
        if change.action() == Action::Promote && change.replaces != 0 {
            steps.push(MembersStep { change_type: REMOVE, node_id: change.replaces });
        }
        Judgement::Propose(steps)
    }

    fn refuse_change(&mut self, id: u64, origin: Origin, reason: Refusal) {
        match origin {
            Origin::Here if id == 0 => {}
            Origin::Here => self.effects.push(Effect::Refused { ids: vec![id], reason }),
            Origin::Forwarded { from, incarnation, .. } => {
                let reason = match reason {
                    Refusal::LearnerNotReady => Reason::LearnerNotReady,
                    _ => Reason::MemberNotFound,
                };
                self.send_kind(from, Kind::ForwardRefused(ForwardRefused { id, incarnation, reason: reason as i32 }));
            }
        }
    }

    /// The leader will not propose what was forwarded to it.
    pub(super) fn hear_refusal(&mut self, from: u64, refused: &ForwardRefused) {
        if self.proposals.forward_refused(from, &self.config, refused) {
            let reason = match refused.reason() {
                Reason::LearnerNotReady => Refusal::LearnerNotReady,
                Reason::MemberNotFound => Refusal::MemberNotFound,
            };
            self.effects.push(Effect::Refused { ids: vec![refused.id], reason });
        }
    }

    /// A change goes to the store, whatever its verdict.
    pub(super) fn change_committed(&mut self, change: &Bytes) {
        let (id, _) = decode_change(change.clone());
        self.proposals.committed_change(id);
    }

    /// Promotes a learner that asked for it and holds everything that was committed one tick ago; the voter whose place it
    /// takes goes with the same change.
    pub(super) fn promote_caught_up(&mut self, now_ms: u64) {
        self.changes.led_ticks += 1;
        let Some(caught_up) = self.changes.commit_before.replace(self.consensus.commit()) else { return };
        if !self.consensus.can_change_members() || self.proposals.next_change().is_some() {
            return;
        }

        // A new leader has not heard from anybody yet, so it needs an election timeout to tell silence.
        let is_silent = |voter: u64| {
            voter != self.config.id
                && self.changes.led_ticks > self.config.election_ticks as u64
                && !self.is_heard(voter, 2)
        };
        let is_ready = |&(id, voter): &(u64, u64)| {
            let has_caught_up =
                self.consensus.is_active(id) && self.consensus.matched(id).is_some_and(|has| has >= caught_up);
            has_caught_up && (!self.consensus.members().is_rejoining(id) || is_silent(voter))
        };
        if let Some((id, replaces)) = self.consensus.members().auto_promoted().find(is_ready) {
            let member = Some(Member { id, ..Member::default() });
            let change = MemberChange { member, action: Action::Promote as i32, replaces, ..MemberChange::default() };
            self.proposals.add_own(now_ms, Operation::MemberChange(change), None);
        }
    }
}
