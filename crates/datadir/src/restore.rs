//! Restores a snapshot file of Quorate or etcd into a new member's directory.
//!
//! The file is verified before the build begins. So a wrong or missing checksum creates no directory, unless the user
//! skips that check.

use crate::build::{BuildPlan, Built, build};
use crate::initial_cluster::NewCluster;
use crate::layout::DataDirectories;
use crate::reading_disk::ReadingFile;
use crate::recover::open_in_use;
use anyhow::{Context, bail, ensure};
use quorate_etcd_files::bbolt::Reader;
use quorate_etcd_files::content::Content;
use quorate_etcd_files::export::SUM_BYTES;
use quorate_etcd_files::import::{CopiedRecords, load_records};
use quorate_etcd_files::schema::FROM_ETCD;
use quorate_proto::quoratepb::{Checkpoint, Timeline};
use quorate_store::meta::timeline::TimelineStart;
use quorate_store::storage::disk::DiskFile;
use quorate_store::store::FIRST_REVISION;
use ring::digest::{self, SHA256};
use std::path::Path;

/// The length of a file with a checksum is a multiple of this, plus the length of the checksum.
const SUM_MODULUS: u64 = 512;
/// The size of one read for the checksum.
const BLOCK_BYTES: usize = 1 << 20;

/// Whether a snapshot's checksum is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashCheck {
    /// The checksum must be present and correct.
    Required,
    /// `--skip-hash-check`: for files copied out of a data directory.
    Skipped,
}

/// Verifies the SHA-256 behind a backup, in etcdutl's words.
fn check_sum(file: &dyn DiskFile) -> anyhow::Result<()> {
    let length = file.len()?;
    if length % SUM_MODULUS != SUM_BYTES as u64 {
        bail!("snapshot missing hash but --skip-hash-check=false");
    }
    let end = length - SUM_BYTES as u64;
    let mut expected = [0; SUM_BYTES];
    file.read_at(&mut expected, end)?;
    let mut sum = digest::Context::new(&SHA256);
    let mut block = vec![0; BLOCK_BYTES];
    let mut offset = 0;
    while offset < end {
        let wanted = (end - offset).min(BLOCK_BYTES as u64) as usize;
        let count = file.read_at(&mut block[..wanted], offset)?;
        if count == 0 {
            bail!("unexpected EOF");
        }
        sum.update(&block[..count]);
        offset += count as u64;
    }
    let found = sum.finish();
    if found.as_ref() != expected {
        bail!("expected sha256 {}, got {}", numbers(&expected), numbers(found.as_ref()));
    }
    Ok(())
}

/// Verifies the checksum of a file, unless it ends with a whole page, as a copy of etcd's data file does.
pub fn check_sum_if_present(file: &Path) -> anyhow::Result<()> {
    let opened = ReadingFile::open(file).with_context(|| format!("open {}", file.display()))?;
    match opened.len()? % SUM_MODULUS {
        0 => Ok(()),
        rest if rest == SUM_BYTES as u64 => check_sum(&*opened),
        _ => bail!("it ends with neither a whole page nor a checksum"),
    }
}

/// Bytes as Go prints them.
fn numbers(bytes: &[u8]) -> String {
    format!("[{}]", bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(" "))
}

/// Returns the checkpoint for a snapshot's content, without the old cluster's members and version.
pub(crate) fn checkpoint_of(content: Content, taken: CopiedRecords) -> Checkpoint {
    Checkpoint {
        revision: taken.revision.max(content.checkpoint.compact_revision).max(FIRST_REVISION),
        bump_marker: taken.bump_marker,
        conf_state: None,
        members: Vec::new(),
        removed_members: Vec::new(),
        cluster_version: String::new(),
        downgrade_target: String::new(),
        ..content.checkpoint
    }
}

/// Opens a backup, checks it, and reads everything but its records.
pub(crate) fn open_backup(file: &Path, hash_check: HashCheck) -> anyhow::Result<(Reader, Content)> {
    crate::layout::ensure_not_placeholder(file)?;
    let opened = ReadingFile::open(file).with_context(|| format!("open {}", file.display()))?;
    if hash_check == HashCheck::Required {
        check_sum(&*opened)?;
    }
    let reader = Reader::open(opened)?;
    reader.check()?;
    let mut content = Content::read(&reader)?;

    // Only Quorate puts a v2 tree into a snapshot. A cluster that has served v2 by default must do so after a restore.
    let is_marked = reader.buckets()?.iter().any(|bucket| bucket.name == FROM_ETCD.as_bytes());
    if content.checkpoint.v2.is_some() && !is_marked {
        content.checkpoint.timeline = Some(Timeline { came_from_etcd: Some(false), ..Timeline::default() });
    }
    Ok((reader, content))
}

/// Returns the data directory in which `file` is the placeholder, if the store lies beside it.
fn owner_of(file: &Path) -> Option<DataDirectories> {
    [std::path::absolute(file), file.canonicalize()].into_iter().flatten().find_map(|path| {
        let owner = DataDirectories::new(path.ancestors().nth(3)?);
        (owner.etcd_db_path() == path && owner.has_placeholder() && owner.has_store()).then_some(owner)
    })
}

/// Restores `file` into `directories`. `progress` is told the records so far. A member's own `member/snap/db` stands for the
/// store beside it, since the file may lack writes.
pub fn restore(
    file: &Path,
    directories: &DataDirectories,
    cluster: &NewCluster,
    hash_check: HashCheck,
    timeline_start: TimelineStart,
    progress: &mut dyn FnMut(u64),
) -> anyhow::Result<Built> {
    let mut stored = None;
    if let Some(owner) = owner_of(file) {
        let advice = format!(
            "{} may lack writes of the store beside it. Use `quorate utl recover {}`, or restore a copy of the file",
            file.display(),
            owner.data.display()
        );
        let survivor = open_in_use(&owner).context(advice.clone())?;
        if cluster.members.len() == 1 {
            return survivor.copy(directories, cluster, timeline_start, progress);
        }

        // A store makes only a cluster of one. Several members need the file, so it must be current.
        let summary = survivor.data_summary();
        ensure!(owner.has_snapshot() && summary.unapplied == 0, advice);
        stored = Some((summary.revision, advice));
    }

    let (reader, content) = open_backup(file, hash_check)?;
    // As etcd does it: the log of a restored member holds one change for each member.
    let position = Some((cluster.members.len() as u64, 1));
    build(directories, cluster, |builder| {
        let taken = load_records(&reader, builder, progress)?;
        let checkpoint = checkpoint_of(content, taken);
        if let Some((revision, advice)) = stored {
            ensure!(checkpoint.revision == revision, advice);
        }
        Ok((checkpoint, BuildPlan { position, timeline_start, ..BuildPlan::default() }))
    })
}
