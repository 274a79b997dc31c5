//! Membership changes: proposes their entries, and applies committed ones to Raft's configuration and the member table.
//!
//! The configuration and the table always change with the same entry, and in the same way on every member. Only one
//! change is in progress at a time.
//!
//! Adding or removing one voter takes one log entry. Replacing a voter takes two entries and uses joint consensus.
//! After the first entry, decisions need a majority of the old voters and a majority of the new voters. As soon as that
//! entry is applied, the current leader proposes the second entry, after which the new voters decide alone. So every
//! quorum overlaps with the quorums of the previous configuration.

use super::RaftAdapter;
use super::convert::{ConfChangeEntry, ConfChangeStep, conf_change_from_entry, conf_state_from_raft};
use crate::api::Payload;
use bytes::Bytes;
use prost::Message as _;
use quorate_proto::quoratepb::ConfState;
use quorate_proto::quoratepb::member_change::Action;
use quorate_store::error::Error;
use quorate_store::meta::members::{Membership, decode_change};
use raft::StateRole;
use raft::eraftpb::{Entry, EntryType};

/// Raft's `ConfChangeTransition::Auto`. It is used for a change that adds, promotes or removes a single member, which
/// needs no joint configuration.
const AUTO_TRANSITION: u32 = 0;
/// Raft's `ConfChangeTransition::Explicit`. The change starts a joint configuration, which lasts until the leader ends
/// it with a second, empty change (see `propose_leave`).
const EXPLICIT_TRANSITION: u32 = 2;

/// Whether Raft's configuration is joint, and whether this member remains a voter afterwards. A configuration is joint
/// while a voter is being replaced: decisions then need majorities of both the old and the new voters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Joint {
    /// The configuration is not joint.
    #[default]
    No,
    /// The configuration is joint, and this member is one of the new voters.
    Remaining,
    /// The configuration is joint, and this member is not one of the new voters.
    Leaving,
}

impl Joint {
    /// Returns whether `conf_state` is joint and, if so, whether the member `id` is one of its new voters.
    pub(super) fn of(conf_state: &ConfState, id: u64) -> Self {
        match conf_state.voters_outgoing.is_empty() {
            true => Self::No,
            false if conf_state.voters.contains(&id) => Self::Remaining,
            false => Self::Leaving,
        }
    }
}

impl RaftAdapter {
    /// Appends a membership change to the log. Returns `false` and does nothing if this member does not lead or another
    /// change is in progress. If `steps` has more than one item, the change uses joint consensus, so that all steps
    /// take effect together. `context` is the encoded command that requested the change.
    pub(crate) fn propose_change(&mut self, steps: Vec<ConfChangeStep>, context: Bytes) -> bool {
        let transition = if steps.len() > 1 { EXPLICIT_TRANSITION } else { AUTO_TRANSITION };
        self.can_change_members()
            && self.joint == Joint::No
            && self.append_change(ConfChangeEntry { transition, changes: steps, context })
    }

    /// Appends the entry that ends a joint configuration. Only a leader that is one of the new voters does so. Returns
    /// `false` if nothing was appended.
    pub(crate) fn propose_leave(&mut self) -> bool {
        self.can_change_members() && self.joint == Joint::Remaining && self.append_change(ConfChangeEntry::default())
    }

    fn append_change(&mut self, change: ConfChangeEntry) -> bool {
        let data = change.encode_to_vec().into();
        self.propose_entry(Entry { entry_type: EntryType::EntryConfChangeV2, data, ..Default::default() })
    }

    /// Returns whether the configuration is joint, as of the last entry that was handed to the apply loop.
    pub(crate) fn joint(&self) -> Joint {
        self.joint
    }

    /// Returns whether this member can append a membership change. It must be the leader, and must have committed an
    /// entry in its term. It must also have applied every earlier change, or Raft would silently append an empty entry
    /// instead of the new change.
    pub(crate) fn can_change_members(&self) -> bool {
        self.can_propose() && self.committed_in_term() && !self.raw.raft.has_pending_conf()
    }

    /// Returns the member table as of the last entry that was handed to the apply loop.
    pub(crate) fn members(&self) -> &Membership {
        &self.members
    }

    /// Replaces the member table after the store has installed a snapshot.
    pub(crate) fn set_members(&mut self, members: Membership) {
        self.members = members;
    }

    /// Checks a committed membership change and, if it is valid, applies it to Raft's configuration and the member
    /// table. Every member reaches the same verdict.
    pub(super) fn apply_conf_change_entry(&mut self, data: Bytes) -> Payload {
        let Some((steps, change)) = conf_change_from_entry(data) else { return Payload::Empty };
        let (_, wanted) = decode_change(change.clone());

        let verdict = match &wanted {
            Some(wanted) => self.members.check(wanted).and_then(|()| {
                if wanted.action() == Action::Update {
                    return Ok(self.raw.raft.prs().conf().to_conf_state());
                }
                // The change has passed `check`, so Raft can refuse it for only one reason: no voter would be left.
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

    /// Steps down if this member is a leader or candidate but has been removed from the configuration. That happens if
    /// it campaigns while its own removal is in the log but not yet applied. It must step down because Raft expects a
    /// leader or candidate to have an entry in the progress table (`prs`), and the removal deletes that entry.
    fn step_down_if_removed(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.state != StateRole::Follower && raft.prs().get(self.id).is_none() {
            let term = raft.term;
            raft.become_follower(term, raft::INVALID_ID);
        }
    }

    /// Returns whether this member is a learner according to its own member table.
    pub(crate) fn is_learner(&self) -> bool {
        self.members.get(self.id).is_some_and(|member| member.is_learner)
    }

    /// Returns whether this member is a replica according to its own member table.
    pub(crate) fn is_replica(&self) -> bool {
        self.members.get(self.id).is_some_and(|member| member.is_replica)
    }
}
