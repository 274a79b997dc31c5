//! The state of a cluster's members as a client sees it, and the rule for when one of them may be stopped.
//!
//! `ctl member may-stop` and `quorate deploy` share the rule. It does no I/O.

/// What the members of one cluster have answered.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The ID of the cluster that each endpoint belongs to. Endpoints that did not answer are missing.
    pub cluster_ids: Vec<(String, u64)>,
    /// The member list. It is empty if no endpoint gave one.
    pub members: Vec<Member>,
    /// The store's revision, if a member is healthy.
    pub revision: Option<i64>,
    /// The error of each endpoint that did not answer.
    pub failures: Vec<(String, String)>,
}

#[derive(Clone, Debug, Default)]
pub struct Member {
    pub id: u64,
    /// The member's ID in hexadecimal, if it has never started.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub role: Role,
    pub health: Health,
    /// The size of its live data, and its quota. A negative quota means that it has none.
    pub used_and_quota_bytes: Option<(i64, i64)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    Leader,
    #[default]
    Follower,
    Learner,
    Replica,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// It has answered a linearizable read, so it has caught up. Nothing but a full store blocks its writes.
    #[default]
    Healthy,
    /// It has failed that read, and says that it has no leader. No quorum depends on it.
    Leaderless,
    /// It has failed in another way, or has not answered. It may still be voting.
    Failed(String),
}

/// The reason why a member must keep running.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopError {
    #[error("no member answers: {0}")]
    NoAnswer(String),
    #[error("the endpoints belong to more than one cluster")]
    SeveralClusters,
    #[error("the cluster has no member of that name")]
    NotAMember,
    #[error("{name} is not healthy: {reason}")]
    OtherUnhealthy { name: String, reason: String },
    #[error("the cluster would lose its quorum: it needs {needed} healthy voters, and {left} would remain")]
    QuorumLost { needed: usize, left: usize },
}

impl Role {
    pub fn is_voter(self) -> bool {
        matches!(self, Self::Leader | Self::Follower)
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
            Self::Replica => "replica",
        }
    }
}

impl Health {
    /// Returns why the member is not healthy.
    pub fn problem(&self) -> Option<&str> {
        match self {
            Self::Healthy => None,
            Self::Leaderless => Some("it has no leader"),
            Self::Failed(reason) => Some(reason),
        }
    }
}

impl Survey {
    /// Returns the member of this name. While a learner replaces a voter of the same name, that is the voter.
    pub fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().filter(|member| member.name == name).max_by_key(|member| member.role.is_voter())
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.role.is_voter())
    }

    /// Returns whether a quorum has confirmed a read.
    pub fn has_quorum(&self) -> bool {
        self.members.iter().any(|member| member.health == Health::Healthy)
    }

    /// Decides whether a member may be stopped now. A voter may if all other voters are healthy and form a quorum.
    ///
    /// The voters in `skipped` need not be healthy, but count toward the quorum only if they are.
    ///
    /// # Errors
    /// The first reason against it. What is unknown counts as such a reason.
    pub fn may_stop(&self, name: &str, skipped: &[String]) -> Result<(), StopError> {
        if self.members.is_empty() {
            return Err(StopError::NoAnswer(self.failure_text()));
        }
        if self.cluster_ids.windows(2).any(|pair| pair[0].1 != pair[1].1) {
            return Err(StopError::SeveralClusters);
        }
        let member = self.member(name).ok_or(StopError::NotAMember)?;
        if !member.role.is_voter() || member.health == Health::Leaderless {
            return Ok(());
        }

        let others: Vec<&Member> = self.voters().filter(|other| other.id != member.id).collect();
        for other in others.iter().filter(|other| !skipped.contains(&other.name)) {
            if let Some(reason) = other.health.problem() {
                return Err(StopError::OtherUnhealthy { name: other.name.clone(), reason: reason.to_owned() });
            }
        }

        let needed = self.voters().count() / 2 + 1;
        let left = others.iter().filter(|other| other.health == Health::Healthy).count();
        if left < needed { Err(StopError::QuorumLost { needed, left }) } else { Ok(()) }
    }

    /// Returns the errors of the endpoints that did not answer, in one line.
    pub fn failure_text(&self) -> String {
        let lines: Vec<String> = self.failures.iter().map(|(url, reason)| format!("{url}: {reason}")).collect();
        lines.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHS: [Health; 3] = [Health::Healthy, Health::Leaderless, Health::Failed(String::new())];

    fn survey(healths: &[Health]) -> Survey {
        let member = |(id, health): (u64, &Health)| Member {
            id,
            name: format!("m{id}"),
            health: health.clone(),
            ..Member::default()
        };
        Survey { members: (0..).zip(healths).map(member).collect(), ..Survey::default() }
    }

    #[test]
    fn a_member_that_may_be_voting_stops_only_if_a_healthy_quorum_remains() {
        for count in 1..=5_u32 {
            for code in 0..3_usize.pow(count) {
                let healths: Vec<Health> = (0..count).map(|at| HEALTHS[code / 3_usize.pow(at) % 3].clone()).collect();
                let survey = survey(&healths);
                let all: Vec<String> = survey.members.iter().map(|member| member.name.clone()).collect();

                let left = healths[1..].iter().filter(|health| **health == Health::Healthy).count();
                let (is_out, has_quorum) = (healths[0] == Health::Leaderless, 2 * left > healths.len());
                assert_eq!(survey.may_stop("m0", &all).is_ok(), is_out || has_quorum, "{healths:?}");
                let are_all_healthy = left == healths.len() - 1;
                assert_eq!(survey.may_stop("m0", &[]).is_ok(), is_out || has_quorum && are_all_healthy, "{healths:?}");
            }
        }
    }

    #[test]
    fn members_without_a_vote_neither_block_a_stop_nor_need_a_quorum() {
        let mut survey = survey(&[Health::Healthy, Health::Healthy, Health::Healthy, HEALTHS[2].clone()]);
        survey.members[3].role = Role::Replica;
        assert_eq!(survey.may_stop("m0", &[]), Ok(()));

        survey.members[0].health = HEALTHS[2].clone();
        assert_eq!(survey.may_stop("m3", &[]), Ok(()));
    }

    #[test]
    fn what_is_unknown_forbids_a_stop() {
        assert!(matches!(Survey::default().may_stop("m0", &[]), Err(StopError::NoAnswer(_))));

        let mut survey = survey(&[Health::Healthy, Health::Healthy, Health::Healthy]);
        assert_eq!(survey.may_stop("m9", &[]), Err(StopError::NotAMember));
        survey.cluster_ids = vec![("a".to_owned(), 1), ("b".to_owned(), 2)];
        assert_eq!(survey.may_stop("m0", &[]), Err(StopError::SeveralClusters));
    }
}
