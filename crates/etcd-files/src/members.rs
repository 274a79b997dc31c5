//! Works out which members etcd's cluster has at the end of its log.
//!
//! etcd has a member list, against which it checks a change, and Raft's configuration, which decides who votes. Restores and bugs
//! make them differ, and Raft's view then counts. A *zombie* is a member that only the list has.
//!
//! | release | member list | Raft's configuration at a start |
//! |---|---|---|
//! | 3.4, 3.5 | the v2 tree | the snapshot's, with the log's changes |
//! | 3.6 | the data file | the same |
//! | 3.7 | the data file | the member list |
//!
//! The data file also has a copy of Raft's configuration. It is no starting point, because a restore leaves the old cluster's there.
//!
//! etcd refuses a change for a removed id, an addition of a listed member, another change of an unlisted one, a URL that is taken, a
//! learner beyond its limit, and the promotion of a member that is listed as a voter.

use crate::content::Content;
use crate::membership_change::MembershipChange;
use crate::v2::Snapshot;
use crate::wal::WalTail;
use quorate_etcd_releases::Release;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::member_change::Action;
use quorate_proto::quoratepb::{Checkpoint, ConfState};
use quorate_store::meta::members::share_url;
use std::collections::{BTreeMap, BTreeSet};

/// The voters and learners of etcd's cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberTable {
    /// The members after the last entry of the log, sorted by id and without client URLs.
    pub members: Vec<Member>,
    /// Whether the log holds a change that is not known to be committed, or that etcd may have refused.
    pub is_changing: bool,
    /// The members about which etcd's list is wrong.
    pub corrections: Vec<Correction>,
}

/// A difference between etcd's member list and Raft's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Correction {
    /// The member's id.
    pub id: u64,
    /// The difference and its consequence, for the operator.
    pub text: &'static str,
}

const ZOMBIE: &str = "etcd lists a member that its Raft state lacks (a zombie), so it is left out";
const VOTER: &str = "etcd lists a learner that votes in its Raft state, so it stays a voter";
const LEARNER: &str = "etcd lists a voter that is a learner in its Raft state, so it stays a learner";
const UNLISTED: &str = "etcd's Raft state has a member without a known URL. After the takeover, run `member update` or `member remove` for it";

/// Replays the membership changes of the log, as a starting etcd does.
pub fn table(content: &Content, snapshot: &Snapshot, tail: &WalTail) -> MemberTable {
    let (file, release) = (&content.checkpoint, content.release());
    let changes_after = |index| tail.membership_changes.iter().filter(move |change| change.index > index);

    // A restore ends at a snapshot, and may leave the old cluster's members and version in the data file.
    let is_snapshot_current = snapshot.index >= file.applied_index && !snapshot.members.is_empty();
    let mut cluster;
    if is_snapshot_current || release < Some(Release::V3_7) && tail.v2_steps.is_some() {
        cluster = Cluster::of_snapshot(snapshot);
        let applied = changes_after(snapshot.index).take_while(|change| change.index <= file.applied_index);
        for change in applied {
            if !cluster.was_refused(content, change) {
                cluster.apply(change, release);
            }
        }
        if release == Some(Release::V3_6) {
            cluster.list(file);
        }
    } else {
        cluster = Cluster::default();
        cluster.list(file);
        cluster.is_learner = file.members.iter().map(|member| (member.id, member.is_learner)).collect();
    }

    let mut is_changing = false;
    for change in changes_after(file.applied_index) {
        // etcd allows one learner. Since 3.6 a flag can raise that limit, and the files do not tell it.
        let adds_learner = change.action == Action::Add && change.member.is_learner;
        let rivals = || cluster.listed.values().filter(|member| adds_learner && member.is_learner);
        let is_over_limit = matches!(release, Some(Release::V3_4 | Release::V3_5))
            && rivals().any(|learner| !cluster.updated.contains(&learner.id));

        let is_disputed = rivals().next().is_some() || cluster.promotes_updated(change);
        if !is_over_limit && cluster.apply(change, release) {
            is_changing |= is_disputed || change.index > tail.commit;
        }
    }

    MemberTable { members: cluster.members(file), is_changing, corrections: cluster.corrections() }
}

/// etcd's two views of its members at one entry of the log.
#[derive(Default)]
struct Cluster {
    listed: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    /// Raft's configuration: for each of its members, whether it is a learner.
    is_learner: BTreeMap<u64, bool>,
    /// The members whose URLs were updated. Before 3.5.31 and 3.6.12, that makes a learner a voter in the list, and not in Raft.
    updated: BTreeSet<u64>,
}

impl Cluster {
    fn of_snapshot(snapshot: &Snapshot) -> Self {
        let ConfState { voters, learners, .. } = &snapshot.conf_state;
        let is_learner = voters.iter().chain(learners).map(|id| (*id, !voters.contains(id))).collect();
        Self { listed: snapshot.members.clone(), removed: snapshot.removed.clone(), is_learner, ..Self::default() }
    }

    /// Adds the data file's members to the list. A known member keeps its URLs, since early releases of 3.5 leave old ones in the file.
    fn list(&mut self, file: &Checkpoint) {
        for member in &file.members {
            self.listed.entry(member.id).or_insert_with(|| member.clone()).is_learner = member.is_learner;
        }
        self.removed.extend(&file.removed_members);
    }

    fn promotes_updated(&self, change: &MembershipChange) -> bool {
        change.action == Action::Promote && self.updated.contains(&change.member.id)
    }

    /// Returns whether the data file shows that etcd has refused a change for a reason that the snapshot and the log do not tell: the
    /// patch release, the limit on learners, or the URL of a zombie.
    fn was_refused(&self, content: &Content, change: &MembershipChange) -> bool {
        let (file, new) = (&content.checkpoint, &change.member);
        if self.promotes_updated(change) {
            // The update has replaced any configuration that a restore had left.
            return file.conf_state.as_ref().is_some_and(|state| state.learners.contains(&new.id));
        }

        let is_recorded =
            file.members.iter().any(|member| member.id == new.id) || file.removed_members.contains(&new.id);
        let is_url_taken =
            content.release() == Some(Release::V3_6) && file.members.iter().any(|member| share_url(member, new));
        change.action == Action::Add && !is_recorded && (new.is_learner || is_url_taken)
    }

    /// Applies a change if etcd would accept it, and returns whether it does.
    fn apply(&mut self, change: &MembershipChange, release: Option<Release>) -> bool {
        let MembershipChange { action, member, .. } = change;
        let is_url_taken = self.listed.values().any(|other| other.id != member.id && share_url(other, member));
        match (action, self.listed.get_mut(&member.id)) {
            _ if self.removed.contains(&member.id) => return false,
            // The list in a snapshot of 3.6 comes from the data file, and so may have a member before Raft has it.
            (Action::Add, _) if !is_url_taken && !self.is_learner.contains_key(&member.id) => {
                self.listed.insert(member.id, member.clone());
                self.is_learner.insert(member.id, member.is_learner);
            }
            (Action::Remove, Some(_)) => {
                self.listed.remove(&member.id);
                self.is_learner.remove(&member.id);
                self.removed.insert(member.id);
            }
            (Action::Update, Some(known)) if !is_url_taken => {
                known.peer_urls.clone_from(&member.peer_urls);
                match release {
                    Some(Release::V3_4) => known.is_learner = false,
                    Some(Release::V3_7) => {}
                    _ => drop(self.updated.insert(member.id)),
                }
            }
            (Action::Promote, Some(known)) if known.is_learner => {
                known.is_learner = false;
                self.is_learner.insert(member.id, false);
            }
            _ => return false,
        }
        true
    }

    fn members(&self, file: &Checkpoint) -> Vec<Member> {
        let member = |(&id, &is_learner): (&u64, &bool)| {
            let stored = file.members.iter().find(|member| member.id == id);
            let listed = self.listed.get(&id).or(stored).cloned().unwrap_or_default();
            let name = stored.map_or(listed.name, |stored| stored.name.clone());
            Member { id, is_learner, name, client_urls: Vec::new(), ..listed }
        };
        self.is_learner.iter().map(member).collect()
    }

    fn corrections(&self) -> Vec<Correction> {
        let correction = |id: u64| {
            let text = match (self.listed.get(&id).map(|member| member.is_learner), self.is_learner.get(&id)) {
                (None, _) => UNLISTED,
                (_, None) => ZOMBIE,
                (Some(true), Some(false)) => VOTER,
                (Some(false), Some(true)) => LEARNER,
                _ => return None,
            };
            Some(Correction { id, text })
        };
        let ids: BTreeSet<u64> = self.listed.keys().chain(self.is_learner.keys()).copied().collect();
        ids.into_iter().filter_map(correction).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, host: u64, is_learner: bool) -> Member {
        Member { id, peer_urls: vec![format!("http://{host}:2380")], is_learner, ..Member::default() }
    }

    /// Returns the table of a data file at entry 10 with the voters 1 and 2, whose log goes on with these changes.
    fn after(changes: &[(Action, Member)], commit: u64) -> MemberTable {
        let members = vec![member(1, 1, false), member(2, 2, false)];
        let checkpoint = Checkpoint { applied_index: 10, members, ..Checkpoint::default() };
        let content = Content { checkpoint, storage_version: "3.6.0".to_owned() };

        let numbered = (11..).zip(changes.iter().cloned());
        let membership_changes = numbered.map(|(index, (action, member))| MembershipChange { index, action, member });
        let tail = WalTail { commit, membership_changes: membership_changes.collect(), ..WalTail::default() };
        table(&content, &Snapshot::default(), &tail)
    }

    #[test]
    fn the_changes_that_the_data_file_lacks_are_replayed() {
        let changes = [
            (Action::Add, member(3, 3, true)),
            (Action::Promote, member(3, 0, false)),
            (Action::Update, member(1, 9, false)),
            (Action::Remove, member(2, 0, false)),
        ];
        let members = vec![member(1, 9, false), member(3, 3, false)];
        assert_eq!(after(&changes, 14), MemberTable { members, is_changing: false, corrections: Vec::new() });
        assert!(after(&changes, 13).is_changing);
    }

    #[test]
    fn a_change_that_etcd_refuses_has_no_effect() {
        let changes = [
            (Action::Add, member(3, 2, false)),
            (Action::Update, member(1, 2, false)),
            (Action::Promote, member(1, 0, false)),
            (Action::Remove, member(7, 0, false)),
        ];
        assert_eq!(after(&changes, 10), after(&[], 10));
    }

    /// Returns the table of a data file at entry 10 with these members. A snapshot at entry 5 has the voter 1 and the learner 2.
    fn of_release(version: &str, stored: &[Member], changes: &[(u64, Action, Member)]) -> MemberTable {
        let (members, cluster_version) = (stored.to_vec(), version.to_owned());
        let checkpoint = Checkpoint { applied_index: 10, members, cluster_version, ..Checkpoint::default() };
        let conf_state = ConfState { voters: vec![1], learners: vec![2], ..ConfState::default() };
        let snapshot = Snapshot { index: 5, members: (1..).zip(sound()).collect(), conf_state, ..Snapshot::default() };

        let changes = changes.iter().cloned().map(|(index, action, member)| MembershipChange { index, action, member });
        let tail = WalTail {
            commit: 20,
            membership_changes: changes.collect(),
            v2_steps: Some(Vec::new()),
            ..WalTail::default()
        };
        table(&Content { checkpoint, ..Content::default() }, &snapshot, &tail)
    }

    fn sound() -> [Member; 2] {
        [member(1, 1, false), member(2, 2, true)]
    }

    #[test]
    fn raft_decides_who_votes_until_3_7_takes_the_list() {
        let stored = [member(1, 1, true), member(2, 2, false), member(3, 3, false)];
        let found = of_release("3.6.0", &stored, &[]);
        assert_eq!(found.members, sound());
        assert_eq!(
            found.corrections,
            [(1, VOTER), (2, LEARNER), (3, ZOMBIE)].map(|(id, text)| Correction { id, text })
        );

        assert_eq!(of_release("3.5.0", &stored, &[]).members, sound());
        assert_eq!(of_release("3.7.0", &stored, &[]).members, stored);
    }

    #[test]
    fn a_zombie_keeps_a_new_member_from_its_url() {
        let stored = [member(1, 1, false), member(2, 2, true), member(3, 3, false)];
        for index in [8, 11] {
            assert_eq!(of_release("3.6.0", &stored, &[(index, Action::Add, member(4, 3, false))]).members, sound());
        }
    }

    #[test]
    fn the_promotion_of_an_updated_learner_depends_on_the_release() {
        let changes = [(11, Action::Update, member(2, 2, false)), (12, Action::Promote, member(2, 2, false))];
        let outcome = |version| {
            let found = of_release(version, &sound(), &changes);
            (!found.is_changing).then_some(!found.members[1].is_learner)
        };
        assert_eq!(["3.4.0", "3.5.0", "3.6.0", "3.7.0"].map(outcome), [Some(false), None, None, Some(true)]);
    }

    #[test]
    fn a_second_learner_is_never_guessed() {
        let added_at = |version, index| of_release(version, &sound(), &[(index, Action::Add, member(3, 3, true))]);
        let unchanged = of_release("3.4.0", &sound(), &[]);
        assert_eq!(added_at("3.4.0", 11), unchanged);
        assert_eq!(added_at("3.6.0", 8), unchanged);
        assert!(added_at("3.6.0", 11).is_changing);
    }
}
