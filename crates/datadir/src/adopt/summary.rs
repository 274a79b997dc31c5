//! Describes the data of an etcd member, so that a takeover can compare it with that of other members.

use crate::fingerprint::hash_of;
use crate::import::EtcdFiles;
use crate::restore::checkpoint_of;
use prost::Message;
use quorate_etcd_files::history::{History, HistoryBuilder};
use quorate_etcd_files::import::take_records;
use quorate_proto::authpb::User;
use quorate_proto::quoratepb::{AuthRecord, Checkpoint, TakeoverPoint, TakeoverSummary, UserRecord};
use quorate_store::storage::export::PointInTime;
use quorate_store::store::Store;
use std::collections::BTreeMap;

/// The number of last entries whose revisions a summary has. Each takes at most 35 bytes of a report.
const POINTS_MAX: u64 = 4_096;
/// The number of leases that are compared. Each takes 8 bytes.
const LEASES_MAX: usize = 16_384;
/// The number of passwords that are compared. Each takes 4 bytes.
const PASSWORDS_MAX: usize = 16_384;

/// Notes the revision after each entry that an import replays.
pub(super) struct Recorder {
    summary: TakeoverSummary,
    is_of_3_4: bool,
    observed: usize,
    end: Option<PointInTime>,
}

impl Recorder {
    pub(super) fn new(source: &EtcdFiles) -> Self {
        let EtcdFiles { content, tail, .. } = source;
        let mut summary = outline(source);
        summary.points.extend(tail.entries.iter().map(|entry| TakeoverPoint {
            term: entry.term,
            index: entry.index,
            revision: 0,
        }));
        summary.commit = tail.commit.min(tail.end.1).max(content.checkpoint.applied_index);
        summary.auth_index = tail.recent.auth_index;

        summary.lease_index = tail.recent.lease_index;
        let mut last_changes = BTreeMap::new();
        last_changes.extend(tail.recent.leases.iter().copied());
        (summary.changed_leases, summary.change_indexes) = last_changes.into_iter().unzip();
        Self { summary, is_of_3_4: is_of_3_4(source), observed: 0, end: None }
    }

    /// Takes the store before each entry, and after the last one.
    pub(super) fn observe(&mut self, store: &Store) {
        self.summary.points[self.observed].revision = store.reader().revision();
        self.observed += 1;
        if self.observed == self.summary.points.len() {
            self.end = Some(store.point_in_time());
        }
    }

    /// Reads the imported records. The replay has only scheduled its compactions, so the history of the data file is still there.
    pub(super) fn finish(self) -> anyhow::Result<(TakeoverSummary, History)> {
        let (mut summary, end) = (self.summary, self.end.expect("the import has replayed all entries"));
        let mut history = HistoryBuilder::default();
        for record in end.records()? {
            let record = record?;
            history.add(record.revision, record.deletion, &record.key_value);
        }

        let (first, last) = (summary.points[0].index, end.checkpoint().applied_index);
        summary
            .points
            .retain(|point| point.index == first || point.index == summary.commit || point.index + POINTS_MAX > last);
        describe_auth(&mut summary, end.checkpoint(), self.is_of_3_4);

        // Some releases of etcd forget leases with negative ids at a restart, and leave them in that member's file.
        summary.lease_ids = end.checkpoint().leases.iter().map(|lease| lease.id).filter(|id| *id > 0).collect();
        summary.lease_ids.sort_unstable();
        summary.has_more_leases = summary.lease_ids.len() > LEASES_MAX;
        summary.lease_ids.truncate(LEASES_MAX);
        Ok((summary, history.finish(end.checkpoint().bump_marker)))
    }
}

/// Describes the data file without the log. The leases are left out, since etcd 3.4 saves them ahead of its applied index.
pub(super) fn of_data_file(source: &EtcdFiles) -> anyhow::Result<(TakeoverSummary, History)> {
    let mut history = HistoryBuilder::default();
    let taken = take_records(&source.reader, &mut |_| {}, |revision, deletion, key_value| {
        history.add(revision, deletion, key_value);
        Ok(())
    })?;

    let (mut summary, file) = (outline(source), checkpoint_of(source.content.clone(), taken));
    summary.points[0].revision = file.revision;
    describe_auth(&mut summary, &file, is_of_3_4(source));
    Ok((summary, history.finish(taken.bump_marker)))
}

/// Returns the positions of the data file.
fn outline(EtcdFiles { content, tail, .. }: &EtcdFiles) -> TakeoverSummary {
    let file = &content.checkpoint;
    let term = if tail.entries.is_empty() { tail.end.0 } else { file.applied_term };
    TakeoverSummary {
        points: vec![TakeoverPoint { term, index: file.applied_index, revision: 0 }],
        commit: file.applied_index,
        compact_revision: file.compact_revision.max(0),
        auth_index: tail.recent.auth_index.min(file.applied_index),
        lease_index: u64::MAX,
        ..TakeoverSummary::default()
    }
}

/// Adds the users and roles. The passwords stay out of their hash, because each member of etcd 3.4 salts a password by itself.
fn describe_auth(summary: &mut TakeoverSummary, checkpoint: &Checkpoint, is_of_3_4: bool) {
    let AuthRecord { enabled, revision, users, mut roles, .. } = checkpoint.auth.clone().unwrap_or_default();
    roles.sort_by(|one, other| one.name.cmp(&other.name));
    for role in &mut roles {
        role.key_permission.sort_by_cached_key(Message::encode_to_vec);
    }

    let mut users: Vec<User> = users.into_iter().filter_map(|record| record.user).collect();
    users.sort_by(|one, other| one.name.cmp(&other.name));
    summary.passwords = users.iter().take(PASSWORDS_MAX).map(|user| hash_of(&[&user.password]) as u32).collect();

    let bare = |User { name, roles, .. }| UserRecord {
        user: Some(User { name, roles, ..User::default() }),
        ..UserRecord::default()
    };

    let compared = AuthRecord { enabled, users: users.into_iter().map(bare).collect(), roles, ..AuthRecord::default() };
    summary.auth_hash = hash_of(&[&compared.encode_to_vec()]);

    // The comparison needs a number that each change raises, and enabling authentication does not raise etcd's revision.
    summary.auth_revision = revision.max(1).saturating_mul(2) | u64::from(enabled);

    // Up to etcd 3.4.7, a restart can raise the revision of one member. So it counts only against a majority, as a password does.
    if is_of_3_4 {
        summary.passwords.push(std::mem::take(&mut summary.auth_revision) as u32);
    }
}

fn is_of_3_4(source: &EtcdFiles) -> bool {
    source.content.checkpoint.cluster_version.starts_with("3.4.")
}
