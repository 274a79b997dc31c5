//! Checks the data directory of a stopped member for damage (`quorate utl check`).
//!
//! The check reads the store and the log, and changes nothing. Each finding names a file, an offset if there is one,
//! and a remedy.

use crate::layout::{DataDirectories, STORE};
use crate::lock::ensure_unused;
use crate::reading_disk::ReadingDisk;
use quorate_consensus::wal::Wal;
use quorate_store::error::{DiskError, advice};
use quorate_store::storage::disk::Disk;
use quorate_store::storage::persist::verify;
use std::sync::Arc;

/// A problem in one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The file, below the data directory.
    pub file: String,
    /// The byte offset of the problem, or `None` if it concerns the whole file.
    pub offset: Option<u64>,
    /// A description of the problem.
    pub what: String,
    /// The next step for the operator.
    pub advice: String,
}

/// The state of a data directory, and the problems found in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The member.
    pub member_id: u64,
    /// Its cluster.
    pub cluster_id: u64,
    /// The newest entry in the store.
    pub applied_index: u64,
    /// The newest entry in the log.
    pub last_index: u64,
    /// The newest entry known to be committed.
    pub commit_index: u64,
    /// The newest revision in the store.
    pub revision: i64,
    /// The revision of the last compaction, or -1 if there was none.
    pub compact_revision: i64,
    /// Number of segments in the revision log.
    pub segments: u64,
    /// Total size of the segments, bytes.
    pub bytes: u64,
    /// Number of live records in the segments.
    pub records: u64,
    /// The problems found; empty if the directory is intact.
    pub findings: Vec<Finding>,
}

const ADVICE_REPAIR: &str = "start it: it gets the corrupt data from the other members, as long as most of them run";
const ADVICE_REDUNDANT_FILE: &str = "start it: what the file said is known without it, and the member writes it anew";
const ADVICE_UNNEEDED_FILE: &str = "start it: the store has all that this file held, and the member removes it";

fn finding(error: &DiskError, advice: &str) -> Finding {
    match error {
        DiskError::Io { path, cause } => {
            of_file(path, &cause.to_string(), "see whether the disk or its permissions are at fault, then check again")
        }
        DiskError::Corrupt { path, offset, what } => Finding { offset: Some(*offset), ..of_file(path, what, advice) },
        DiskError::Version { path, found, supported } => {
            of_file(path, &format!("format version {found}, expected {supported}"), "use the release that wrote it")
        }
    }
}

/// A finding that concerns a whole file.
fn of_file(file: &str, what: &str, advice: &str) -> Finding {
    Finding { file: file.to_owned(), offset: None, what: what.to_owned(), advice: advice.to_owned() }
}

/// Checks the store and the write-ahead log. Damage goes into the report, and is not an error.
///
/// # Errors
/// Fails if the directory is unreadable, is in use, or is not a data directory of Quorate.
pub fn check(directories: &DataDirectories) -> anyhow::Result<Report> {
    let name = directories.data.display();
    anyhow::ensure!(directories.data.is_dir(), "{name} is no directory");
    directories.ensure_readable()?;
    anyhow::ensure!(
        directories.member().is_dir(),
        "{name} is no data directory of a member: it has no directory `member`"
    );
    if !directories.has_store() && directories.etcd_file().is_some() {
        anyhow::bail!("{name} is a data directory of etcd: use `quorate utl import`");
    }
    ensure_unused(&directories.member())?;
    let mut report = Report { compact_revision: -1, ..Report::default() };
    if directories.unfinished().exists() {
        let what = "a restore, an import or a recovery into this directory was interrupted";
        report.findings.push(of_file(
            "unfinished",
            what,
            "remove the directory, and that of --wal-dir if there is one, and begin that anew",
        ));
    }
    let disk: Arc<dyn Disk> = Arc::new(ReadingDisk::new(directories.member()));
    let (mut members, mut applied, mut received_index) = (0, (0, 0), 0);
    if directories.has_store() {
        let store = verify(&disk, STORE);
        members = store.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.members.len());
        (report.segments, report.bytes, report.records) = (store.segments, store.bytes, store.records);
        if let Some(checkpoint) = store.checkpoint {
            applied = (checkpoint.applied_index, checkpoint.applied_term);
            received_index = checkpoint.received_index;
            report.applied_index = checkpoint.applied_index;
            report.revision = checkpoint.revision;
            report.compact_revision = checkpoint.compact_revision;
        }
        report.findings.extend(store.redundant.iter().map(|error| finding(error, ADVICE_REDUNDANT_FILE)));
        report.findings.extend(
            store.errors.iter().map(|error| finding(error, if members > 1 { ADVICE_REPAIR } else { advice(members) })),
        );
    } else {
        report.findings.push(of_file(STORE, "there is no store (member/store/CURRENT)", advice(0)));
    }
    let (wal_root, wal_name) = directories.wal_parts();
    let wal_disk = ReadingDisk::new(wal_root);
    match Wal::read(&wal_disk, &wal_name) {
        Ok(Some((identity, recovered))) => {
            (report.member_id, report.cluster_id) = (identity.member_id, identity.cluster_id);
            report.commit_index = recovered.hard_state.commit;
            report.last_index = recovered.entries.last().map_or(recovered.start.index, |entry| entry.index);
            // Without a store there is nothing that it could lack.
            let gap = (applied.0 > 0)
                .then(|| recovered.check_contains_applied(&wal_name, applied, received_index).err())
                .flatten();
            report.findings.extend(gap.map(|error| finding(&error, advice(members))));
        }
        Ok(None) => report.findings.push(of_file(
            &directories.wal_directory().display().to_string(),
            "there is no log",
            &format!("name its directory if it lies elsewhere (--wal-dir). If it is lost: {}", advice(members)),
        )),
        Err(error) => {
            if let Ok(Some(identity)) = Wal::identity_of(&wal_disk, &wal_name) {
                (report.member_id, report.cluster_id) = (identity.member_id, identity.cluster_id);
            }
            let (_, readable, loss) = Wal::salvage(&wal_disk, &wal_name, report.applied_index);
            report.commit_index = readable.hard_state.commit;
            report.last_index = readable.entries.last().map_or(readable.start.index, |entry| entry.index);
            report.findings.push(finding(&error, if loss.is_some() { advice(members) } else { ADVICE_UNNEEDED_FILE }));
        }
    }
    Ok(report)
}
