//! Changes of members: their entries, and what a committed one does to raft's configuration and to the table.
//!
//! Owns the table of members behind the last entry that was handed out. Invariants: raft's configuration and the table
//! change by the same entry, the same way on every member; one change is under way at a time.
//!
//! A change of one voter is a single step. Replacing a voter takes two of them, and goes through a joint configuration: the
//! entry that begins it asks for majorities of the old voters and of the new ones from then on, and a second one, which
//! whoever leads proposes as soon as the first is applied, leaves the new voters alone. At no moment is there a quorum
//! that does not overlap with the one before.

use super::Consensus;
use super::convert::{MembersEntry, MembersStep, conf_state_from_raft, members_from_entry};
use crate::api::Payload;
use bytes::Bytes;
use prost::Message as _;
use quorate_proto::quoratepb::ConfState;
use quorate_proto::quoratepb::member_change::Action;
use quorate_store::error::Error;
use quorate_store::members::{Membership, decode_change};
use raft::StateRole;
use raft::eraftpb::{Entry, EntryType};

/// Raft's numbers of the ways into a change: a single step when there is one only, or a joint configuration that stays until
/// an entry without steps ends it.
const SINGLE_STEP: u32 = 0;
const UNTIL_LEFT: u32 = 2;

/// Whether a change is under way that takes two entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Joint {
    /// No.
    #[default]
    No,
    /// Yes, and this member has a vote afterwards.
    Stays,
    /// Yes, and this member has none afterwards.
    Goes,
}

impl Joint {
    /// What a configuration means for a member.
    pub(super) fn of(conf_state: &ConfState, id: u64) -> Self {
        match conf_state.voters_outgoing.is_empty() {
            true => Self::No,
            false if conf_state.voters.contains(&id) => Self::Stays,
            false => Self::Goes,
        }
    }
}

impl Consensus {
    /// Appends a change of members, if this member leads and no other change is on its way. `false`: nothing happened.
    /// Several steps take effect together, by way of a joint configuration. `context`: the encoded command that asks for it.
    pub(crate) fn propose_change(&mut self, steps: Vec<MembersStep>, context: Bytes) -> bool {
        let transition = if steps.len() > 1 { UNTIL_LEFT } else { SINGLE_STEP };
        self.can_change_members()
            && self.joint == Joint::No
            && self.append_change(MembersEntry { transition, changes: steps, context })
    }

    /// Appends the end of a joint configuration. `false`: nothing happened.
    pub(crate) fn propose_leave(&mut self) -> bool {
        self.can_change_members() && self.joint == Joint::Stays && self.append_change(MembersEntry::default())
    }

    fn append_change(&mut self, change: MembersEntry) -> bool {
        let data = change.encode_to_vec().into();
        self.propose_entry(Entry { entry_type: EntryType::EntryConfChangeV2, data, ..Default::default() })
    }

    /// Whether a joint configuration is to be left, as of the last entry that was handed out.
    pub(crate) fn joint(&self) -> Joint {
        self.joint
    }

    /// Whether a change of members would be appended: this member leads, knows what is committed, and has applied every
    /// earlier change. Raft would turn a change that comes too soon into nothing.
    pub(crate) fn can_change_members(&self) -> bool {
        self.can_propose() && self.committed_in_term() && !self.raw.raft.has_pending_conf()
    }

    /// The members behind the last entry that was handed out.
    pub(crate) fn members(&self) -> &Membership {
        &self.members
    }

    /// The store became a snapshot with these members.
    pub(crate) fn set_members(&mut self, members: Membership) {
        self.members = members;
    }

    /// Judges a committed change, on every member alike, and lets raft and the table of members follow it.
    pub(super) fn members_payload(&mut self, data: Bytes) -> Payload {
        let Some((steps, change)) = members_from_entry(data) else { return Payload::Empty };
        let (_, wanted) = decode_change(change.clone());
        let verdict = match &wanted {
            Some(wanted) => self.members.check(wanted).and_then(|()| {
                if wanted.action() == Action::Update {
                    return Ok(self.raw.raft.prs().conf().to_conf_state());
                }
                // The rules above let nothing through that raft refuses, but for a configuration without voters.
                self.raw.apply_conf_change(&steps).map_err(|_| Error::NotEnoughStartedMembers)
            }),
            None => match self.raw.apply_conf_change(&steps) {
                Ok(conf_state) => Ok(conf_state),
                Err(_) => return Payload::Empty,
            },
        };
        let verdict = verdict.map(|conf_state| conf_state_from_raft(&conf_state));
        if let Ok(conf_state) = &verdict {
            self.members.apply(wanted.as_ref(), conf_state);
            self.joint = Joint::of(conf_state, self.id);
            self.step_down_if_removed();
        }
        Payload::Members { verdict, change }
    }

    /// Raft counts on a leader's or candidate's own progress. A leader that was elected with its own removal in the log
    /// has none from here on.
    fn step_down_if_removed(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.state != StateRole::Follower && raft.prs().get(self.id).is_none() {
            let term = raft.term;
            raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Whether this member is a learner, as far as it knows.
    pub(crate) fn is_learner(&self) -> bool {
        self.members.get(self.id).is_some_and(|member| member.is_learner)
    }
}
