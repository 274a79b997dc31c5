//! Works out which members etcd's cluster has at the end of its log.

use crate::content::Content;
use crate::membership_change::MembershipChange;
use crate::v2::Snapshot;
use crate::wal::WalTail;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::member_change::Action;
use quorate_store::meta::members::share_url;
use std::collections::{BTreeMap, BTreeSet};

/// The voters and learners of etcd's cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberTable {
    /// The members after the last entry of the log, sorted by id and without client URLs.
    pub members: Vec<Member>,
    /// Whether the log holds a change that is not known to be committed.
    pub is_changing: bool,
}

/// Replays the membership changes of the log, as a starting etcd does.
pub fn table(content: &Content, snapshot: &Snapshot, tail: &WalTail) -> MemberTable {
    let file = &content.checkpoint;
    let stored: BTreeMap<u64, Member> = file.members.iter().map(|member| (member.id, member.clone())).collect();

    // Releases before 3.6 go by the v2 tree. After their restore, which ends at a snapshot, the data file may list the old members.
    let is_snapshot_current = snapshot.index >= file.applied_index && !snapshot.members.is_empty();
    let (mut members, mut removed, start) = if is_snapshot_current || content.is_before_3_6() && tail.v2_steps.is_some()
    {
        (snapshot.members.clone(), snapshot.removed.clone(), snapshot.index)
    } else {
        (stored.clone(), file.removed_members.iter().copied().collect(), file.applied_index)
    };

    let mut is_changing = false;
    for change in tail.membership_changes.iter().filter(|change| change.index > start) {
        // The limit on learners is a flag, so only the data file shows that etcd has refused one.
        let id = change.member.id;
        let was_refused = change.index <= file.applied_index
            && change.member.is_learner
            && change.action == Action::Add
            && !stored.contains_key(&id)
            && !file.removed_members.contains(&id);
        if !was_refused && apply(&mut members, &mut removed, change) {
            is_changing |= change.index > tail.commit.max(file.applied_index);
        }
    }

    let named = |member: Member| {
        let name = stored.get(&member.id).map_or(member.name, |stored| stored.name.clone());
        Member { name, client_ur_ls: Vec::new(), ..member }
    };
    MemberTable { members: members.into_values().map(named).collect(), is_changing }
}

/// Applies a change if etcd would accept it, and returns whether it does.
fn apply(members: &mut BTreeMap<u64, Member>, removed: &mut BTreeSet<u64>, change: &MembershipChange) -> bool {
    let MembershipChange { action, member, .. } = change;
    let is_url_taken = members.values().any(|other| other.id != member.id && share_url(other, member));
    match (action, members.get_mut(&member.id)) {
        (Action::Add, None) if !is_url_taken && !removed.contains(&member.id) => {
            members.insert(member.id, member.clone());
        }
        (Action::Remove, Some(_)) => {
            members.remove(&member.id);
            removed.insert(member.id);
        }
        (Action::Update, Some(known)) if !is_url_taken => known.peer_ur_ls.clone_from(&member.peer_ur_ls),
        (Action::Promote, Some(known)) if known.is_learner => known.is_learner = false,
        _ => return false,
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::Checkpoint;

    fn member(id: u64, host: u64, is_learner: bool) -> Member {
        Member { id, peer_ur_ls: vec![format!("http://{host}:2380")], is_learner, ..Member::default() }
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
        assert_eq!(after(&changes, 14), MemberTable { members, is_changing: false });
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
}
