//! A model of the membership: voters, learners and removed members.
//!
//! It follows etcd's rules and not the logic of `store`. Every change that a member applies must have the same
//! outcome here.

use quorate_proto::quoratepb::member_change::Action;
use quorate_proto::quoratepb::{ConfState, MemberChange};
use quorate_store::error::Error;
use std::collections::{BTreeMap, BTreeSet};

/// One member.
#[derive(Clone, Debug)]
struct MemberState {
    urls: Vec<String>,
    is_learner: bool,
}

/// The membership at one log index.
#[derive(Clone, Debug, Default)]
pub struct MembersModel {
    known: BTreeMap<u64, MemberState>,
    removed: BTreeSet<u64>,
    /// For each learner that is to replace a voter automatically, the voter's id.
    replacements: BTreeMap<u64, u64>,
    /// Every replica that was ever added.
    replicas: BTreeSet<u64>,
    /// During a joint configuration, the incoming and the outgoing voter.
    joint: Option<(u64, u64)>,
}

/// Returns the peer URL of a simulated member.
pub fn url_of(id: u64) -> String {
    format!("http://m{id}:2380")
}

impl MembersModel {
    /// Creates the initial membership, with voters numbered from 1.
    pub fn first(voters: usize) -> Self {
        let known =
            (1..=voters as u64).map(|id| (id, MemberState { urls: vec![url_of(id)], is_learner: false })).collect();
        Self { known, ..Self::default() }
    }

    /// Returns whether `id` is a member.
    pub fn has(&self, id: u64) -> bool {
        self.known.contains_key(&id)
    }

    /// Returns how many replicas were added so far.
    pub fn replicas(&self) -> u64 {
        self.replicas.len() as u64
    }

    /// Where a member is reached.
    pub fn url(&self, id: u64) -> Option<&str> {
        self.known.get(&id)?.urls.first().map(String::as_str)
    }

    /// Returns each member's id, and whether it is a learner.
    pub fn list(&self) -> Vec<(u64, bool)> {
        self.known.iter().map(|(id, known)| (*id, known.is_learner)).collect()
    }

    /// Returns the membership as Raft's configuration.
    pub fn conf_state(&self) -> ConfState {
        let of = |is_learner: bool| {
            self.known.iter().filter(move |(_, known)| known.is_learner == is_learner).map(|(id, _)| *id).collect()
        };
        let all = ConfState { voters: of(false), learners: of(true), ..ConfState::default() };
        match self.joint {
            None => all,
            Some((new, old)) => {
                let without = |id: u64| all.voters.iter().copied().filter(|voter| *voter != id).collect();
                ConfState { voters: without(old), voters_outgoing: without(new), ..all }
            }
        }
    }

    /// Whether a replacement has begun and is not over.
    pub fn is_joint(&self) -> bool {
        self.joint.is_some()
    }

    /// Leaves the joint configuration of a replacement. Returns `false` if there was none.
    pub fn leave(&mut self) -> bool {
        let Some((_, old)) = self.joint.take() else { return false };
        self.known.remove(&old);
        self.removed.insert(old);
        true
    }

    fn votes(&self, id: u64) -> bool {
        self.known.get(&id).is_some_and(|known| !known.is_learner)
    }

    /// Applies a change, or returns the error that the store must give.
    pub fn apply(&mut self, change: &MemberChange) -> Result<(), Error> {
        let wanted = change.member.clone().unwrap_or_default();
        let (id, urls) = (wanted.id, wanted.peer_urls);
        if self.removed.contains(&id) || (change.action() != Action::Add && !self.has(id)) {
            return Err(Error::MemberNotFound);
        }
        let may_share = |other: u64| other == id || change.rejoins && other == change.replaces;
        let taken = self
            .known
            .iter()
            .any(|(other, known)| !may_share(*other) && known.urls.iter().any(|url| urls.contains(url)));
        match change.action() {
            Action::Add if self.has(id) => return Err(Error::MemberExists),
            Action::Add | Action::Update if taken => return Err(Error::PeerUrlExists),
            Action::Add => {
                let learners = self.known.iter().filter(|(id, known)| known.is_learner && !self.replicas.contains(id));
                let learners = learners.count() as u64;
                if wanted.is_replica {
                    self.replicas.insert(id);
                } else if wanted.is_learner && learners >= u64::from(change.learners_max) {
                    return Err(Error::TooManyLearners);
                }
                if change.replaces != 0 {
                    if !self.votes(change.replaces) {
                        return Err(Error::MemberNotFound);
                    }
                    let taken = |(learner, place): (&u64, &u64)| {
                        *place == change.replaces && self.known.get(learner).is_some_and(|known| known.is_learner)
                    };
                    if self.replacements.iter().any(taken) {
                        return Err(Error::TooManyLearners);
                    }
                    self.replacements.insert(id, change.replaces);
                }
                self.known.insert(id, MemberState { urls, is_learner: wanted.is_learner });
            }
            Action::Promote if self.replicas.contains(&id) => return Err(Error::MemberIsReplica),
            Action::Promote if change.replaces != 0 && self.known[&id].is_learner => {
                if !self.votes(change.replaces) {
                    return Err(Error::MemberNotFound);
                }
                self.known.get_mut(&id).expect("looked at above").is_learner = false;
                self.joint = Some((id, change.replaces));
            }
            Action::Update | Action::Promote | Action::Remove => {
                let voters = self.known.values().filter(|known| !known.is_learner).count();
                let known = self.known.get_mut(&id).expect("looked at above");
                match change.action() {
                    Action::Update => known.urls = urls,
                    Action::Promote if known.is_learner => known.is_learner = false,
                    Action::Promote => return Err(Error::MemberNotLearner),
                    _ if !known.is_learner && voters == 1 => return Err(Error::NotEnoughStartedMembers),
                    _ => {
                        self.known.remove(&id);
                        self.removed.insert(id);
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::Member;

    fn change(action: Action, id: u64, is_learner: bool) -> MemberChange {
        let member = Member { id, is_learner, peer_urls: vec![url_of(id)], ..Member::default() };
        MemberChange { member: Some(member), action: action as i32, learners_max: 1, ..MemberChange::default() }
    }

    #[test]
    fn a_voter_is_replaced_by_two_entries() {
        let mut model = MembersModel::first(3);
        let add = MemberChange { auto_promote: true, replaces: 3, ..change(Action::Add, 4, true) };
        assert_eq!(model.apply(&MemberChange { replaces: 9, ..add.clone() }), Err(Error::MemberNotFound));
        assert_eq!(model.apply(&add), Ok(()));
        let second = MemberChange { learners_max: 2, replaces: 3, ..change(Action::Add, 5, true) };
        assert_eq!(model.apply(&second), Err(Error::TooManyLearners));
        assert!(!model.leave());
        assert_eq!(model.apply(&MemberChange { replaces: 3, ..change(Action::Promote, 4, false) }), Ok(()));
        let conf_state = model.conf_state();
        assert_eq!((&conf_state.voters[..], &conf_state.voters_outgoing[..]), (&[1, 2, 4][..], &[1, 2, 3][..]));
        assert!(model.is_joint() && model.leave());
        assert_eq!(model.conf_state(), ConfState { voters: vec![1, 2, 4], ..ConfState::default() });
        assert_eq!(model.apply(&change(Action::Add, 3, false)), Err(Error::MemberNotFound));
    }

    #[test]
    fn members_come_are_promoted_go_and_stay_out() {
        let mut model = MembersModel::first(1);
        assert_eq!(model.apply(&change(Action::Remove, 1, false)), Err(Error::NotEnoughStartedMembers));
        assert_eq!(model.apply(&change(Action::Add, 2, true)), Ok(()));
        assert_eq!(model.apply(&change(Action::Add, 3, true)), Err(Error::TooManyLearners));
        assert_eq!(model.apply(&change(Action::Promote, 1, false)), Err(Error::MemberNotLearner));
        assert_eq!(model.apply(&change(Action::Promote, 2, false)), Ok(()));
        assert_eq!(model.conf_state().voters, [1, 2]);
        assert_eq!(model.apply(&change(Action::Remove, 1, false)), Ok(()));
        assert_eq!(model.apply(&change(Action::Add, 1, false)), Err(Error::MemberNotFound));
        assert_eq!(model.list(), [(2, false)]);
    }
}
