//! A new member's folder out of a backup of a running cluster, and of what is changed there while it is made.
//!
//! Owns the way into the folder; where changes come from is the caller's. Invariants: revisions, and the order within each, are the
//! cluster's own, so that whoever watched there can go on here; folders that were made on several machines and end at the same revision
//! make one cluster.

use crate::build::{Built, Plan, build};
use crate::initial_cluster::NewCluster;
use crate::layout::Folders;
use crate::restore::{HashCheck, checkpoint_of, open_backup};
use anyhow::ensure;
use bytes::Bytes;
use quorate_backend::import::seed_records;
use quorate_proto::quoratepb::LeaseRecord;
use quorate_store::revision::Revision;
use std::path::Path;

/// What comes after the backup.
#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    /// A change, in order.
    Change {
        /// Its place in history.
        revision: Revision,
        /// Whether it deletes the key.
        deletion: bool,
        /// The encoded `mvccpb.KeyValue`.
        key_value: Bytes,
    },
    /// That was all.
    End {
        /// The newest revision.
        revision: i64,
        /// Older revisions are gone; 0: as in the backup.
        compact_revision: i64,
        /// Ids and granted TTLs, ascending.
        leases: Vec<(i64, i64)>,
    },
}

/// Makes the folder. `begun` is told the backup's revision; from the one behind it on, `next` is asked.
pub fn follow(
    file: &Path,
    folders: &Folders,
    cluster: &NewCluster,
    begun: impl FnOnce(i64),
    mut next: impl FnMut() -> anyhow::Result<Next>,
) -> anyhow::Result<Built> {
    let (reader, content) = open_backup(file, HashCheck::Required)?;
    let position = Some((cluster.members.len() as u64, 1));
    build(folders, cluster, |seed| {
        let taken = seed_records(&reader, seed, &mut |_| {})?;
        let mut checkpoint = checkpoint_of(content, taken.revision);
        begun(checkpoint.revision);
        loop {
            match next()? {
                Next::Change { revision, deletion, key_value } => seed.append(revision, deletion, &key_value)?,
                Next::End { revision, compact_revision, leases } => {
                    let last = seed.last_revision().main.max(checkpoint.revision);
                    ensure!(last <= revision, "revision {last} came behind the end at {revision}");
                    checkpoint.revision = revision;
                    checkpoint.compact_revision = checkpoint.compact_revision.max(compact_revision);
                    checkpoint.lease_count = leases.len() as u64;
                    let record = |(count, (id, ttl_s)): (u64, (i64, i64))| LeaseRecord {
                        id,
                        ttl_s,
                        renewals: count,
                        remaining_s: 0,
                    };
                    checkpoint.leases = (1..).zip(leases).map(record).collect();
                    // The same on every machine, however much of the history came with the backup.
                    checkpoint.digest = revision as u64;
                    return Ok((checkpoint, Plan { position, ..Plan::default() }));
                }
            }
        }
    })
}
