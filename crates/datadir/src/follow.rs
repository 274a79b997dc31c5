//! Builds a data directory from the snapshot of a running cluster, and from the changes that follow the snapshot.
//!
//! The caller supplies both through a [`Feed`]. Invariants:
//!
//! - Revisions, and the order of changes within each, stay those of the source, so its watchers can resume here.
//! - Two directories get the same data fingerprint exactly if clients find the same data in both, whenever their snapshots were
//!   taken.

use crate::build::{BuildPlan, Built, build};
use crate::history_digest::HistoryDigest;
use crate::initial_cluster::NewCluster;
use crate::layout::DataDirectories;
use crate::restore::{HashCheck, checkpoint_of, open_backup};
use crate::tenant::Tenant;
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use quorate_etcd_files::import::take_records;
use quorate_proto::etcdserverpb::AlarmMember;
use quorate_proto::quoratepb::{Checkpoint, LeaseRecord};
use quorate_store::error::DiskError;
use quorate_store::kv::revision::Revision;
use quorate_store::meta::timeline::TimelineStart;
use std::path::Path;

/// The source of a directory's data. The methods are called in this order, and may wait.
pub trait Feed {
    /// Writes a backup of the cluster to this path, which is in the new directory.
    fn download(&mut self, path: &Path) -> anyhow::Result<()>;
    /// Receives the backup's checkpoint once the records are copied.
    fn copied(&mut self, backup: &Checkpoint);
    /// Returns the next changes, starting at the revision after the backup's.
    fn next(&mut self) -> anyhow::Result<FeedEvent>;
}

/// What comes after the backup.
#[derive(Clone, Debug, PartialEq)]
pub enum FeedEvent {
    /// Whole revisions, in order.
    Changes(Vec<Change>),
    /// No more changes follow.
    End(FinalState),
}

/// A change of one key.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// Its place in history.
    pub revision: Revision,
    /// Whether it deletes the key.
    pub deletion: bool,
    /// The encoded `mvccpb.KeyValue`.
    pub key_value: Bytes,
}

/// The final state of the source cluster that the changes do not carry.
#[derive(Clone, Debug, PartialEq)]
pub struct FinalState {
    /// The newest revision.
    pub revision: i64,
    /// The cluster's term.
    pub term: u64,
    /// The revision of the last compaction.
    pub compact_revision: i64,
    /// The number of keys with the prefix, which the directory must have, too.
    pub keys: u64,
    /// The leases; their `renewals` are ignored.
    pub leases: Vec<LeaseRecord>,
    /// The alarms.
    pub alarms: Vec<AlarmMember>,
}

/// Builds the directory from `feed`, and returns when the feed has ended. The feed has the whole cluster, of which the directory
/// gets only the part that belongs to `prefix`.
pub fn follow(
    directories: &DataDirectories,
    cluster: &NewCluster,
    prefix: &[u8],
    feed: &mut dyn Feed,
) -> anyhow::Result<Built> {
    let position = Some((cluster.members.len() as u64, 1));
    build(directories, cluster, |builder| {
        let (mut history, mut tenant) = (HistoryDigest::default(), Tenant::new(prefix));
        let mut append = |revision: Revision, deletion: bool, key_value: &[u8]| {
            if tenant.takes(key_value) {
                builder.append(revision, deletion, key_value)?;
                history.add(revision, deletion, key_value);
            }
            Ok::<(), DiskError>(())
        };
        let backup = copy(&directories.download(), feed, &mut append)?;
        feed.copied(&backup);

        let mut last = backup.revision;
        let end = loop {
            match feed.next()? {
                FeedEvent::Changes(changes) => {
                    for Change { revision, deletion, key_value } in changes {
                        append(revision, deletion, &key_value)?;
                        last = revision.main;
                    }
                }
                FeedEvent::End(end) => break end,
            }
        };

        // The feed may have used the file again.
        let _ = std::fs::remove_file(directories.download());

        ensure!(last == end.revision, "the changes end at revision {last}, and etcd's at {}", end.revision);
        if history.keys() != end.keys {
            let (found, wanted) = (history.keys(), end.keys);
            bail!("etcd has {wanted} keys at revision {last}, but its changes lead to {found}: begin again");
        }
        let timeline_start = TimelineStart { parent_term: end.term, ..TimelineStart::default() };
        Ok((
            tenant.narrow(checkpoint_at(end, backup, &history)),
            BuildPlan { position, timeline_start, ..BuildPlan::default() },
        ))
    })
}

/// Verifies a snapshot file, and returns its checkpoint without reading the records into a store.
pub fn read_backup(file: &Path) -> anyhow::Result<Checkpoint> {
    Ok(open_backup(file, HashCheck::Required)?.1.checkpoint)
}

/// Takes the records of a backup, and returns the rest of it.
fn copy(
    file: &Path,
    feed: &mut dyn Feed,
    append: impl FnMut(Revision, bool, &[u8]) -> Result<(), DiskError>,
) -> anyhow::Result<Checkpoint> {
    feed.download(file)?;
    let (reader, content) = open_backup(file, HashCheck::Required)?;
    std::fs::remove_file(file).with_context(|| format!("cannot remove {}", file.display()))?;

    let taken = take_records(&reader, &mut |_| {}, append)?;
    Ok(checkpoint_of(content, taken))
}

fn checkpoint_at(end: FinalState, backup: Checkpoint, history: &HistoryDigest) -> Checkpoint {
    let FinalState { revision, compact_revision, mut leases, mut alarms, .. } = end;
    leases.sort_unstable_by_key(|lease| lease.id);
    leases.iter_mut().zip(1..).for_each(|(lease, count)| lease.renewals = count);
    alarms.sort_unstable_by_key(|alarm| (alarm.member_id, alarm.alarm));

    // A digest of 0 would be replaced by that of all records, with the unreachable ones.
    let digest = history.after_compaction(compact_revision).max(1);
    Checkpoint { revision, compact_revision, digest, lease_count: leases.len() as u64, leases, alarms, ..backup }
}
