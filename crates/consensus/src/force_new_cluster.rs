//! `--force-new-cluster`: turns one member's data into a single-node cluster when the other members are permanently lost.
//!
//! This module builds the log entries that remove the other members, and the caller writes them. They are ordinary
//! membership changes, so every later start finds the same members. The existing log is kept, including entries that
//! this member did not know to be committed, because a quorum may have acknowledged them.

use crate::api::{HardState, Persist, SnapshotPoint};
use crate::raft_adapter::{ConfChangeStep, change_context, change_entry};
use crate::wal::Recovered;
use bytes::Bytes;
use prost::Message as _;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::member_change::Action;
use quorate_proto::quoratepb::{Command, LogEntry, MemberChange};
use quorate_store::meta::members::decode_change;
use quorate_store::store::Position;
use std::collections::BTreeSet;

/// Makes `id` the only member, by appending membership changes to the recovered log. Returns the write that must be
/// durable before the node starts, or `None` if the member is alone already. Returns an error with the reason if this
/// member cannot form the cluster.
pub fn force_new_cluster(id: u64, recovered: &mut Recovered, store: &Position) -> Result<Option<Persist>, String> {
    // If the store is ahead of the log, replace the log with an empty one that starts at the store's applied index.
    // Otherwise `Node::new` would discard the log, including the entries that this function appends. The store can be
    // ahead after a crash during the installation of a snapshot.
    let snapshot = (recovered.term_at(store.applied_index) != Some(store.applied_term)).then(|| SnapshotPoint {
        index: store.applied_index,
        term: store.applied_term,
        conf_state: store.conf_state.clone(),
    });
    if let Some(point) = &snapshot {
        recovered.start = point.clone();
        recovered.entries.clear();
    }

    // If an uncommitted entry removes or replaces this member, drop that entry and all later ones. This function later
    // marks the whole log as committed. If the entry stayed, it would then remove the only surviving member.
    let commit = recovered.hard_state.commit.max(store.applied_index);
    let end = recovered.entries.iter().position(|entry| entry.index > commit && removes_member(entry, id));
    recovered.entries.truncate(end.unwrap_or(usize::MAX));
    let last = recovered.start.index + recovered.entries.len() as u64;

    // Find the members to remove: every id in the store's membership or in an unapplied membership change. The set may
    // include ids that are not members, but removing such an id has no effect.
    let mut others: BTreeSet<u64> = store.members.iter().map(|member| member.id).collect();
    let conf_state = &store.conf_state;
    let mut is_voter = conf_state.voters.contains(&id);
    let mut is_joint = !conf_state.voters_outgoing.is_empty();
    let mut is_removed = store.members.is_removed(id);
    let mut is_replaced = is_joint && !is_voter && conf_state.voters_outgoing.contains(&id);
    others.extend(conf_state.voters.iter().chain(&conf_state.voters_outgoing).chain(&conf_state.learners));
    for entry in recovered.entries.iter().filter(|entry| entry.index > store.applied_index) {
        let Some(change) = change_of(entry) else { continue };
        let Some(member) = &change.member else { continue };
        others.insert(member.id);
        is_removed |= member.id == id && change.action() == Action::Remove;
        is_joint |= change.replaces != 0 && change.action() == Action::Promote;
        is_replaced |= change.replaces == id && change.action() == Action::Promote;
        if member.id == id {
            is_voter |= change.action() == Action::Promote;
        }
    }

    if is_removed || !others.remove(&id) || conf_state.voters.is_empty() {
        return Err("this member is no part of the cluster whose data it holds".to_owned());
    }
    if is_replaced {
        return Err("another member was taking this one's place and has the same data: use --force-new-cluster there"
            .to_owned());
    }
    if others.is_empty() && is_voter && snapshot.is_none() {
        return Ok(None);
    }

    // Build the entries: end the joint configuration if there is one, promote this member if it is a learner, and
    // remove all other members.
    let term = recovered.hard_state.term.max(store.applied_term);
    // `is_joint` stays true even if an unapplied entry already ends the joint configuration. We then append a second
    // entry that ends it. That is harmless, because the second entry has no effect.
    let leave = is_joint.then_some(None);
    let promote = (!is_voter).then_some(Some((id, Action::Promote)));
    let changes = leave.into_iter().chain(promote).chain(others.into_iter().map(|other| Some((other, Action::Remove))));
    let entries: Vec<LogEntry> =
        changes.zip(last + 1..).map(|(change, index)| change_to(change, index, term)).collect();

    // No quorum is left to commit the entries, so mark the whole log as committed.
    let hard_state = HardState { term, commit: last + entries.len() as u64, ..recovered.hard_state };
    recovered.hard_state = hard_state;
    recovered.entries.extend(entries.iter().cloned());
    Ok(Some(Persist { number: 0, hard_state: Some(hard_state), entries, snapshot }))
}

/// Returns the members that a log may have at its end. A removal counts only if it is known to be committed.
pub fn members_at_end(recovered: &Recovered, store: &Position) -> Vec<Member> {
    let mut members = store.members.to_vec();
    for entry in recovered.entries.iter().filter(|entry| entry.index > store.applied_index) {
        let Some(change) = change_of(entry) else { continue };
        let Some(changed) = &change.member else { continue };
        match (change.action(), members.iter_mut().find(|member| member.id == changed.id)) {
            (Action::Add, None) => members.push(changed.clone()),
            (Action::Promote, Some(member)) => member.is_learner = false,
            (Action::Update, Some(member)) => member.peer_urls.clone_from(&changed.peer_urls),
            _ => {}
        }
        members.retain(|member| entry.index > recovered.hard_state.commit || !removes_member(entry, member.id));
    }
    members
}

/// Returns whether the entry removes or replaces the member `id`.
fn removes_member(entry: &LogEntry, id: u64) -> bool {
    change_of(entry).is_some_and(|change| match change.action() {
        Action::Remove => change.member.as_ref().is_some_and(|member| member.id == id),
        Action::Promote => change.replaces == id,
        _ => false,
    })
}

fn change_of(entry: &LogEntry) -> Option<MemberChange> {
    decode_change(change_context(entry)?).1
}

/// Builds the log entry for an action on a member. With `None`, builds the entry that leaves a joint configuration.
fn change_to(change: Option<(u64, Action)>, index: u64, term: u64) -> LogEntry {
    let Some((member, action)) = change else { return change_entry(index, term, None, Bytes::new()) };

    let change = MemberChange {
        member: Some(Member { id: member, ..Member::default() }),
        action: action as i32,
        may_return: true,
        ..MemberChange::default()
    };
    let command = Command { id: 0, operation: Some(Operation::MemberChange(change)), ..Command::default() };
    let step = ConfChangeStep { change_type: u32::from(action == Action::Remove), node_id: member };
    change_entry(index, term, Some(step), Bytes::from(command.encode_to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::ConfState;
    use quorate_store::meta::members::Membership;

    const MEMBERS: [u64; 3] = [1, 2, 3];

    /// Forces a new cluster on member 1 of three and returns the resulting log. The log starts with six entries, of
    /// which three are committed and two are applied. `changes` lists actions on member 1 by log index.
    fn force(changes: &[(u64, Action)]) -> Result<Vec<LogEntry>, String> {
        let at = |index| match changes.iter().find(|(place, _)| *place == index) {
            Some((_, action)) => change_to(Some((1, *action)), index, 1),
            None => LogEntry { index, term: 1, data: Bytes::from_static(b"a batch"), ..LogEntry::default() },
        };
        let hard_state = HardState { term: 2, vote: 0, commit: 3 };
        let start = SnapshotPoint::default();
        let mut recovered = Recovered { hard_state, entries: (1..=6).map(at).collect(), start, clean: false };
        let store = store_at(2, 1);

        let persist = force_new_cluster(1, &mut recovered, &store)?.expect("it is not alone yet");
        assert_eq!(persist.hard_state, Some(recovered.hard_state));
        assert_eq!(recovered.hard_state.commit, recovered.entries.last().unwrap().index);
        assert!(recovered.entries.ends_with(&persist.entries));
        Ok(recovered.entries)
    }

    /// The member crashed after it had installed a snapshot, and before it had recorded that in its log.
    #[test]
    fn the_removals_follow_a_store_that_is_ahead_of_the_log() {
        for (index, term) in [(50, 2), (5, 2)] {
            let entries = (1..=6).map(|index| LogEntry { index, term: 1, ..LogEntry::default() }).collect();
            let mut recovered = Recovered { entries, ..Recovered::default() };
            let store = store_at(index, term);

            let persist = force_new_cluster(1, &mut recovered, &store).unwrap().unwrap();
            let point = SnapshotPoint { index, term, conf_state: store.conf_state };
            assert_eq!((persist.snapshot, &persist.entries[..]), (Some(point.clone()), &removals(index + 1)[..]));
            assert_eq!((recovered.start, recovered.entries), (point, persist.entries));
        }
    }

    fn store_at(applied_index: u64, applied_term: u64) -> Position {
        Position {
            applied_index,
            applied_term,
            conf_state: ConfState { voters: MEMBERS.to_vec(), ..ConfState::default() },
            members: Membership::new(MEMBERS.map(|id| Member { id, ..Member::default() })),
            ..Position::default()
        }
    }

    fn removals(from: u64) -> [LogEntry; 2] {
        [2, 3].map(|other| change_to(Some((other, Action::Remove)), from + other - 2, 2))
    }

    /// A follower learns that an entry is committed only from a later message of the leader. So entries after its
    /// commit index may already have been acknowledged to clients, and the surviving member must keep its whole log.
    #[test]
    fn uncommitted_entries_are_kept() {
        let entries = force(&[]).unwrap();
        assert_eq!(entries.len(), 8);
        assert_eq!(entries[6..], removals(7));
    }

    #[test]
    fn its_own_removal_stays_only_if_it_was_committed() {
        let entries = force(&[(5, Action::Remove)]).unwrap();
        assert_eq!(entries.len(), 6);
        assert_eq!(entries[4..], removals(5));
        force(&[(3, Action::Remove)]).unwrap_err();
    }
}
