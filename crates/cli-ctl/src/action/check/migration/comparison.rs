//! Sorts the voters of a serving cluster into groups with equal data, while clients write and compact.
//!
//! All reads are linearizable, so a later read at any sound voter shows at least what an earlier one has shown. Invariant: two voters
//! are in one group only if their keys were compared.

use std::collections::BTreeSet;

use futures::future::{try_join, try_join_all};

use super::survey::{Surveyed, is_denial};
use super::voter::{Facts, Failed, Voter};

/// The attempts to hash a revision before it is compacted, or to read the auth revision between two changes.
const ATTEMPTS_MAX: usize = 20;
/// A lease, user or role differs if only one voter has it in so many rounds. Three suffice unless it is created again and again.
const ROUNDS: usize = 8;

#[derive(Default)]
pub(super) struct Comparison {
    /// The ids of the voters with equal data, with the largest group first.
    pub(super) groups: Vec<Vec<u64>>,
    /// The parts of the data in which the groups differ.
    pub(super) differences: BTreeSet<&'static str>,
    /// The voters that refuse the user.
    pub(super) denials: Vec<Failed>,
    /// The failure that has ended the comparison. Going on would cost a timeout for each request.
    pub(super) failure: Option<Failed>,
    /// The parts of the data that etcd does not show.
    pub(super) omissions: BTreeSet<&'static str>,
}

/// Compares the voters that answer and have a leader.
pub(super) async fn compare(surveyed: &[Surveyed]) -> Comparison {
    let voter = |each: &Surveyed| {
        let answer = each.answer.as_ref().ok().filter(|answer| answer.status.leader != 0)?;
        Some(Voter { id: each.member.id, client: answer.client.clone()? })
    };
    let voters: Vec<Voter> = surveyed.iter().filter_map(voter).collect();

    let mut comparison = Comparison::default();
    comparison.failure = comparison.sort(&voters).await.err();
    comparison
}

impl Comparison {
    async fn sort(&mut self, voters: &[Voter]) -> Result<(), Failed> {
        let denial = async |voter: &Voter| match voter.check_access().await {
            Err(failed) if is_denial(&failed.error) => Ok(Some(failed)),
            result => result.map(|()| None),
        };
        let denials = try_join_all(voters.iter().map(denial)).await?;

        let mut groups: Vec<Vec<&Voter>> = Vec::new();
        'voters: for (voter, denial) in voters.iter().zip(denials) {
            if let Some(denial) = denial {
                self.denials.push(denial);
                continue;
            }
            for group in &mut groups {
                let Some(part) = self.difference(group[0], voter).await? else {
                    group.push(voter);
                    continue 'voters;
                };
                self.differences.insert(part);
            }
            groups.push(vec![voter]);
        }

        groups.sort_by_key(|group| std::cmp::Reverse(group.len()));
        self.groups = groups.iter().map(|group| group.iter().map(|voter| voter.id).collect()).collect();
        Ok(())
    }

    /// Returns the first part of the data in which two voters differ.
    async fn difference(&mut self, one: &Voter, other: &Voter) -> Result<Option<&'static str>, Failed> {
        Ok(if keys_differ(one, other).await? {
            Some("keys")
        } else if self.facts_differ(|| try_join(one.leases(), other.leases())).await? {
            Some("leases")
        } else if self.facts_differ(|| try_join(one.users_and_roles(), other.users_and_roles())).await? {
            Some("users or roles")
        } else {
            self.auth_revisions_differ(one, other).await?.then_some("passwords or auth revisions")
        })
    }

    async fn facts_differ<Read>(&mut self, read: impl Fn() -> Read) -> Result<bool, Failed>
    where
        Read: Future<Output = Result<(Facts, Facts), Failed>>,
    {
        let mut suspects: Option<BTreeSet<(u64, bool)>> = None;
        for _ in 0..ROUNDS {
            let (one, other) = read().await?;
            if one.is_partial || other.is_partial {
                self.omissions.insert("Some users and roles, because a name is not UTF-8.");
            }

            let unmatched =
                one.hashes.symmetric_difference(&other.hashes).map(|hash| (*hash, one.hashes.contains(hash)));
            let lasting =
                unmatched.filter(|fact| suspects.as_ref().is_none_or(|earlier| earlier.contains(fact))).collect();
            if suspects.insert(lasting).is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn auth_revisions_differ(&mut self, one: &Voter, other: &Voter) -> Result<bool, Failed> {
        let mut reached = 0;
        for _ in 0..ATTEMPTS_MAX {
            let (Some(first), Some(second)) = try_join(one.auth_revision(), other.auth_revision()).await? else {
                break;
            };
            if first == second || first.min(second) < reached {
                return Ok(first != second);
            }
            reached = first.max(second);
        }
        self.omissions
            .insert("Changes of passwords, because /metrics at the client URLs shows no steady auth revision.");
        Ok(false)
    }
}

async fn keys_differ(one: &Voter, other: &Voter) -> Result<bool, Failed> {
    let (mut attempts, mut has_differed) = (0, false);
    loop {
        attempts += 1;
        match keys_differ_now(one, other).await {
            Err(failed) if failed.error.is_compacted() && attempts < ATTEMPTS_MAX => {}
            // etcd's hash of a store without keys depends on the progress of its compaction, so a difference must show twice.
            Ok(true) if !has_differed => has_differed = true,
            result => return result,
        }
    }
}

async fn keys_differ_now(one: &Voter, other: &Voter) -> Result<bool, Failed> {
    let earlier = try_join(one.revision(), other.revision()).await?;
    let later = try_join(one.revision(), other.revision()).await?;
    let revision = later.0.min(later.1);
    if revision < earlier.0.max(earlier.1) {
        return Ok(true);
    }

    match try_join(one.hash_of_history(revision), other.hash_of_history(revision)).await {
        Ok((first, second)) if first.compact_revision == second.compact_revision => Ok(first.hash != second.hash),
        Err(failed) if !failed.error.is_compacted() => Err(failed),
        // The hash depends on the last compaction, and etcd 3.4 gives none at the revision of that compaction.
        _ => try_join(one.hash_of_keys(revision), other.hash_of_keys(revision))
            .await
            .map(|(first, second)| first != second),
    }
}
