//! The table of the cluster's members and removed members, and the rules of membership changes.
//!
//! The leader checks quorums, connections and progress. Invariants: the ids in the table are exactly the voters and learners of
//! Raft's configuration, since both change with the same entry. [`Membership::check`] is a pure function of the table and the
//! change, so that every member decides alike.

mod rejoin;

pub use rejoin::{JoinConflict, JoinPlan, provisional_name};

use crate::error::Error;
use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::member_change::Action;
use quorate_proto::quoratepb::{Checkpoint, Command, ConfState, MemberChange, Replacement};
use std::collections::{BTreeMap, BTreeSet};

/// The members at one place in the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Membership {
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    /// Learners, and the voter whose place each takes (0: nobody's).
    auto_promoted: BTreeMap<u64, u64>,
    /// Those of them that are their voter, back without its data.
    rejoining: BTreeSet<u64>,
}

impl Membership {
    /// A table with these members, and nobody who ever left.
    pub fn new(members: impl IntoIterator<Item = Member>) -> Self {
        Self { members: members.into_iter().map(|member| (member.id, member)).collect(), ..Self::default() }
    }

    /// The table of a checkpoint.
    pub fn load(checkpoint: &Checkpoint) -> Self {
        let promoted = checkpoint.auto_promoted.iter().map(|&learner| (learner, 0));
        let replacing = checkpoint.replacements.iter().map(|replacement| (replacement.learner, replacement.voter));
        Self {
            removed: checkpoint.removed_members.iter().copied().collect(),
            auto_promoted: promoted.chain(replacing).collect(),
            rejoining: checkpoint.replacements.iter().filter(|each| each.rejoins).map(|each| each.learner).collect(),
            ..Self::new(checkpoint.members.iter().cloned())
        }
    }

    /// Writes the table into a checkpoint.
    pub fn save(&self, checkpoint: &mut Checkpoint) {
        let replacing = self.auto_promoted().filter(|(_, voter)| *voter != 0);
        checkpoint.members = self.to_vec();
        checkpoint.removed_members = self.removed();
        checkpoint.auto_promoted = self.auto_promoted.keys().copied().collect();
        let replacement = |(learner, voter)| Replacement { learner, voter, rejoins: self.is_rejoining(learner) };
        checkpoint.replacements = replacing.map(replacement).collect();
    }

    /// A member.
    pub fn get(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: u64) -> Option<&mut Member> {
        self.members.get_mut(&id)
    }

    /// All of them, by id.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// All of them, by id.
    pub fn to_vec(&self) -> Vec<Member> {
        self.members.values().cloned().collect()
    }

    /// Whether a member of this id was removed: it never comes back.
    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// The members that were removed, ascending.
    pub fn removed(&self) -> Vec<u64> {
        self.removed.iter().copied().collect()
    }

    /// The learners that the leader promotes as soon as they have caught up, ascending, each with the voter whose place it
    /// takes (0: nobody's).
    pub fn auto_promoted(&self) -> impl Iterator<Item = (u64, u64)> {
        self.auto_promoted.iter().map(|(learner, voter)| (*learner, *voter))
    }

    /// Whether a learner replaces its voter only while that one is silent.
    pub fn is_rejoining(&self, learner: u64) -> bool {
        self.rejoining.contains(&learner)
    }

    fn is_voter(&self, id: u64) -> bool {
        self.members.get(&id).is_some_and(|member| !member.is_learner)
    }

    /// Whether a change may happen; etcd's rules in etcd's order.
    pub fn check(&self, change: &MemberChange) -> Result<(), Error> {
        let Some(wanted) = &change.member else { return Err(Error::MemberNotFound) };
        let id = wanted.id;
        if id == 0 || self.removed.contains(&id) {
            return Err(Error::MemberNotFound);
        }
        let known = self.members.get(&id);
        match (change.action(), known) {
            (Action::Add, Some(_)) => Err(Error::MemberExists),
            (Action::Add, None) => {
                self.check_urls(wanted, if change.rejoins { change.replaces } else { id })?;
                let learners = self.iter().filter(|member| is_plain_learner(member)).count();
                if is_plain_learner(wanted) && learners as u64 >= u64::from(change.learners_max) {
                    return Err(Error::TooManyLearners);
                }
                match change.replaces {
                    0 => Ok(()),
                    old if !self.is_voter(old) => Err(Error::MemberNotFound),
                    // One place is enough for one learner.
                    old if self.auto_promoted.values().any(|taken| *taken == old) => Err(Error::TooManyLearners),
                    _ => Ok(()),
                }
            }
            (_, None) => Err(Error::MemberNotFound),
            (Action::Update, Some(_)) => self.check_urls(wanted, id),
            (Action::Promote, Some(known)) if known.is_replica => Err(Error::MemberIsReplica),
            (Action::Promote, Some(known)) if known.is_learner => match change.replaces {
                old if old != 0 && !self.is_voter(old) => Err(Error::MemberNotFound),
                _ => Ok(()),
            },
            (Action::Promote, Some(_)) => Err(Error::MemberNotLearner),
            (Action::Remove, Some(known)) => {
                let voters = self.members.values().filter(|member| !member.is_learner).count();
                if !known.is_learner && voters == 1 { Err(Error::NotEnoughStartedMembers) } else { Ok(()) }
            }
        }
    }

    /// No member but `owner` may have one of the URLs.
    fn check_urls(&self, wanted: &Member, owner: u64) -> Result<(), Error> {
        if self.iter().any(|other| other.id != owner && share_url(other, wanted)) {
            return Err(Error::PeerUrlExists);
        }
        Ok(())
    }

    /// Makes the table follow raft's configuration behind a change that was allowed (`None`: raft changed by itself).
    pub fn apply(&mut self, change: Option<&MemberChange>, conf_state: &ConfState) {
        let is_member = |id: u64| {
            let lists = [&conf_state.voters, &conf_state.voters_outgoing, &conf_state.learners];
            lists.iter().any(|list| list.contains(&id))
        };
        if let Some(change) = change
            && let Some(member) = &change.member
            && is_member(member.id)
        {
            match change.action() {
                Action::Add => {
                    self.members.insert(member.id, member.clone());
                    if change.auto_promote && member.is_learner {
                        self.auto_promoted.insert(member.id, change.replaces);
                        self.rejoining.extend(change.rejoins.then_some(member.id));
                    }
                }
                Action::Update => {
                    if let Some(known) = self.members.get_mut(&member.id) {
                        known.peer_urls.clone_from(&member.peer_urls);
                    }
                }
                Action::Remove | Action::Promote => {}
            }
        }
        let removed = &mut self.removed;
        self.members.retain(|id, _| is_member(*id) || !removed.insert(*id));
        for (id, member) in &mut self.members {
            member.is_learner = conf_state.learners.contains(id);
        }
        let members = &self.members;
        self.auto_promoted.retain(|id, _| members.get(id).is_some_and(|member| member.is_learner));
        for voter in self.auto_promoted.values_mut().filter(|voter| !members.contains_key(&**voter)) {
            *voter = 0;
        }
        self.rejoining.retain(|id| self.auto_promoted.get(id).is_some_and(|voter| *voter != 0));
    }
}

/// Whether a member is a learner as etcd knows them. Only these count towards `--max-learners`, and refuse most calls.
pub fn is_plain_learner(member: &Member) -> bool {
    member.is_learner && !member.is_replica
}

/// Whether two members have a peer URL in common.
pub fn share_url(one: &Member, other: &Member) -> bool {
    one.peer_urls.iter().any(|url| other.peer_urls.contains(url))
}

/// The change in an encoded command, and the command's id; `None` when it holds no change.
pub fn decode_change(command: Bytes) -> (u64, Option<MemberChange>) {
    match Command::decode(command) {
        Ok(Command { id, operation: Some(Operation::MemberChange(change)), .. }) => (id, Some(change)),
        _ => (0, None),
    }
}

#[cfg(test)]
mod tests;
