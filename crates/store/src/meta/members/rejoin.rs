//! The membership changes that admit a member that joins or rejoins without data (`--initial-cluster-state=auto`).
//!
//! The joining member always gets a new id, because the member that had its name may have voted or acknowledged entries. The
//! server and the simulator both use [`Membership::plan_join`].

use super::{Membership, is_plain_learner, share_url};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::MemberChange;
use quorate_proto::quoratepb::member_change::Action;

/// The membership changes that admit one member, in their order.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinPlan {
    /// The members that the joining member replaces. None of them may still be reachable.
    pub predecessors: Vec<u64>,
    /// The removals, and then the addition of the joining member as a learner.
    pub changes: Vec<MemberChange>,
}

/// Why a member cannot join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinConflict {
    /// A member of another name has one of its URLs.
    #[error("member {0:x} has this peer URL and another name: start with that name, or remove that member")]
    UrlTaken(u64),
    /// Two voters have its name.
    #[error("the members {0:x} and {1:x} both have this name: unless one is just replacing the other, remove one")]
    Ambiguous(u64, u64),
    /// It asks to be a replica, and would take a vote away.
    #[error(
        "member {0:x} has this name or URL, and is no replica: remove that member, or start without --quorate-replica"
    )]
    HasVote(u64),
}

/// Returns the name that a first member from DNS has until it publishes its own. DNS records have no names, and all members must
/// begin with the same table, because the table is part of the digest.
pub fn provisional_name(id: u64) -> String {
    format!("{id:x}")
}

/// Until a member has run, it has no name if it was added by hand, and a provisional one if it was found in DNS.
fn is_predecessor_of(member: &Member, joiner: &Member) -> bool {
    let is_unnamed = member.name.is_empty() || member.name == provisional_name(member.id);
    member.name == joiner.name || is_unnamed && share_url(member, joiner)
}

impl Membership {
    /// Plans the changes for a joining member, which has a new id, a name and peer URLs. It may ask to be a replica.
    pub fn plan_join(&self, joiner: &Member, learners_max: u32) -> Result<JoinPlan, JoinConflict> {
        let is_predecessor = |member: &&Member| is_predecessor_of(member, joiner);
        if let Some(other) = self.iter().find(|member| !is_predecessor(member) && share_url(member, joiner)) {
            return Err(JoinConflict::UrlTaken(other.id));
        }
        let (learners, voters): (Vec<&Member>, Vec<&Member>) =
            self.iter().filter(is_predecessor).partition(|member| member.is_learner);
        let predecessors = learners.iter().chain(&voters).map(|member| member.id).collect();

        // A replica stays one even without its flag, so that no forgotten setting changes the quorum.
        if joiner.is_replica || learners.iter().any(|learner| learner.is_replica) {
            if let Some(id) = self.voting_predecessor(joiner) {
                return Err(JoinConflict::HasVote(id));
            }
            let member = Some(Member { is_learner: true, is_replica: true, ..joiner.clone() });
            let addition = MemberChange { member, action: Action::Add as i32, ..MemberChange::default() };
            return Ok(JoinPlan {
                predecessors,
                changes: learners.into_iter().map(removal).chain([addition]).collect(),
            });
        }

        // A learner of this name is left from an earlier attempt, or is one that an operator keeps. The joining member inherits
        // whether it is promoted automatically, and which voter it then replaces.
        let promotion = learners.first().map_or(Some(0), |learner| self.auto_promoted.get(&learner.id).copied());
        let mut changes: Vec<MemberChange> = learners.into_iter().map(removal).collect();
        let mut addition = MemberChange {
            member: Some(Member { is_learner: true, ..joiner.clone() }),
            action: Action::Add as i32,
            learners_max: if promotion.is_some() || !voters.is_empty() {
                self.learners_max_for_candidate(learners_max)
            } else {
                learners_max
            },
            auto_promote: promotion.is_some() || !voters.is_empty(),
            replaces: promotion.unwrap_or(0),
            ..MemberChange::default()
        };

        match voters[..] {
            [] => {}
            [voter] => (addition.replaces, addition.rejoins) = (voter.id, true),
            [one, other, ..] => return Err(JoinConflict::Ambiguous(one.id, other.id)),
        }
        changes.push(addition);
        Ok(JoinPlan { predecessors, changes })
    }

    /// Returns the predecessor of a joining member that is a voter, or is to be promoted to one.
    pub fn voting_predecessor(&self, joiner: &Member) -> Option<u64> {
        let votes = |member: &Member| !member.is_learner || self.auto_promoted.contains_key(&member.id);
        self.iter().find(|member| is_predecessor_of(member, joiner) && votes(member)).map(|member| member.id)
    }

    /// The `learners_max` for a learner that is on its way to a vote. Learners that an operator keeps must not shut it out.
    pub fn learners_max_for_candidate(&self, learners_max: u32) -> u32 {
        let permanent =
            self.iter().filter(|member| is_plain_learner(member) && !self.auto_promoted.contains_key(&member.id));
        learners_max.max(permanent.count() as u32 + 1)
    }

    /// Returns the removals of learners that gave up rejoining: the learner is unreachable, and the voter of its name is
    /// reachable again. Such a learner would count against the limit of learners for ever.
    pub fn abandoned_rejoins(&self, is_reachable: impl Fn(u64) -> bool) -> Vec<MemberChange> {
        let is_back = |learner: u64| self.auto_promoted.get(&learner).is_some_and(|&voter| is_reachable(voter));
        let is_abandoned =
            |member: &&Member| self.is_rejoining(member.id) && !is_reachable(member.id) && is_back(member.id);
        self.iter().filter(is_abandoned).map(removal).collect()
    }
}

fn removal(member: &Member) -> MemberChange {
    let member = Some(Member { id: member.id, ..Member::default() });
    MemberChange { member, action: Action::Remove as i32, may_return: true, ..MemberChange::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::{Checkpoint, ConfState};

    fn member(id: u64, name: &str, url: &str) -> Member {
        Member { id, name: name.to_owned(), peer_urls: vec![url.to_owned()], ..Member::default() }
    }

    fn three() -> Membership {
        Membership::new([member(1, "a", "A"), member(2, "b", "B"), member(3, "c", "C")])
    }

    #[test]
    fn only_a_silent_learner_whose_voter_is_back_is_abandoned() {
        let mut membership = three();
        membership.members.insert(4, Member { is_learner: true, ..member(4, "c", "C") });
        membership.auto_promoted.insert(4, 3);
        assert_eq!(membership.abandoned_rejoins(|id| id != 4), [], "an operator has ordered this replacement");

        membership.rejoining.insert(4);
        assert_eq!(membership.abandoned_rejoins(|id| id != 4), [removal(&member(4, "", ""))]);
        assert_eq!(membership.abandoned_rejoins(|id| id < 3), []);
        assert_eq!(membership.abandoned_rejoins(|_| true), []);
    }

    /// Each change as its action, its member, the voter that it replaces, and whether it rejoins.
    fn changes(membership: &Membership, joiner: &Member) -> Vec<(Action, u64, u64, bool)> {
        let changes = membership.plan_join(joiner, 1).unwrap().changes;
        changes
            .iter()
            .map(|change| (change.action(), change.member.as_ref().unwrap().id, change.replaces, change.rejoins))
            .collect()
    }

    #[test]
    fn a_known_name_replaces_its_voter_and_a_new_one_is_added() {
        assert_eq!(changes(&three(), &member(9, "b", "B")), [(Action::Add, 9, 2, true)]);
        assert_eq!(changes(&three(), &member(9, "b", "X")), [(Action::Add, 9, 2, true)]);
        assert_eq!(changes(&three(), &member(9, "x", "X")), [(Action::Add, 9, 0, false)]);
        assert_eq!(three().plan_join(&member(9, "x", "B"), 1), Err(JoinConflict::UrlTaken(2)));
        assert_eq!(three().plan_join(&member(9, "a", "B"), 1), Err(JoinConflict::UrlTaken(2)));
    }

    #[test]
    fn a_first_member_from_dns_that_has_missed_the_bootstrap_replaces_its_provisional_entry() {
        let with = |third| Membership::new([member(1, "a", "A"), member(2, "b", "B"), third]);
        let (late, joiner) = (with(member(3, &provisional_name(3), "C")), member(9, "c", "C"));
        let addition = late.plan_join(&joiner, 1).unwrap().changes.remove(0);
        assert_eq!((addition.replaces, late.check(&addition)), (3, Ok(())));

        assert_eq!(with(member(3, "0", "C")).plan_join(&joiner, 1), Err(JoinConflict::UrlTaken(3)));
    }

    #[test]
    fn a_lasting_learner_keeps_no_voter_from_coming_back() {
        let mut membership = three();
        membership.members.insert(4, Member { is_learner: true, ..member(4, "d", "D") });
        let addition = membership.plan_join(&member(9, "b", "B"), 1).unwrap().changes.remove(0);
        assert_eq!(membership.check(&addition), Ok(()));
    }

    #[test]
    fn a_second_attempt_removes_the_learner_of_the_first_also_after_a_restart() {
        let mut membership = three();
        let first = membership.plan_join(&member(8, "b", "B"), 1).unwrap().changes.remove(0);
        assert_eq!(
            membership.check(&MemberChange { rejoins: false, ..first.clone() }),
            Err(crate::error::Error::PeerUrlExists)
        );
        assert_eq!(membership.check(&first), Ok(()));
        membership.apply(Some(&first), &ConfState { voters: vec![1, 2, 3], learners: vec![8], ..ConfState::default() });

        let mut checkpoint = Checkpoint::default();
        membership.save(&mut checkpoint);
        let membership = Membership::load(&checkpoint);
        assert!(membership.is_rejoining(8));
        assert_eq!(
            changes(&membership, &member(9, "b", "B")),
            [(Action::Remove, 8, 0, false), (Action::Add, 9, 2, true)]
        );
    }

    #[test]
    fn a_replica_needs_no_learner_slot_takes_no_vote_and_stays_a_replica() {
        let replica = |id, name, url| Member { is_learner: true, is_replica: true, ..member(id, name, url) };
        let addition = |membership: &Membership, joiner: Member| {
            membership.plan_join(&joiner, 1).map(|mut step| step.changes.pop().unwrap())
        };
        let mut membership = three();
        membership.members.insert(4, replica(4, "r", "R"));
        assert_eq!(membership.check(&addition(&membership, member(9, "x", "X")).unwrap()), Ok(()));
        assert_eq!(addition(&membership, replica(9, "b", "B")), Err(JoinConflict::HasVote(2)));

        let without_flag = addition(&membership, member(9, "r", "R")).unwrap();
        assert_eq!((without_flag.member, without_flag.auto_promote), (Some(replica(9, "r", "R")), false));
        let promotion = MemberChange { action: Action::Promote as i32, ..removal(&replica(4, "r", "R")) };
        assert_eq!(membership.check(&promotion), Err(crate::error::Error::MemberIsReplica));

        membership.members.insert(5, Member { is_learner: true, ..member(5, "l", "L") });
        assert_eq!(membership.check(&addition(&membership, replica(9, "s", "S")).unwrap()), Ok(()));
    }

    #[test]
    fn a_learner_that_an_operator_keeps_stays_one() {
        let membership = Membership::new([member(1, "a", "A"), Member { is_learner: true, ..member(2, "b", "B") }]);
        let step = membership.plan_join(&member(9, "b", "B"), 1).unwrap();
        assert_eq!((step.predecessors, step.changes[1].auto_promote), (vec![2], false));
    }
}
