//! Restores a snapshot file of Quorate or etcd into a new member's directory.
//!
//! The file is verified before the build begins. So a wrong or missing checksum creates no directory, unless the user
//! skips that check.

use crate::build::{BuildPlan, Built, build};
use crate::initial_cluster::NewCluster;
use crate::layout::{DataDirectories, STORE};
use crate::placeholder;
use crate::reading_disk::ReadingFile;
use crate::recover::{Survivor, open_in_use};
use anyhow::{Context, bail, ensure};
use quorate_etcd_files::bbolt::Reader;
use quorate_etcd_files::content::Content;
use quorate_etcd_files::export::SUM_BYTES;
use quorate_etcd_files::import::{CopiedRecords, load_records};
use quorate_proto::quoratepb::Checkpoint;
use quorate_store::meta::timeline::TimelineStart;
use quorate_store::storage::disk::DiskFile;
use quorate_store::store::FIRST_REVISION;
use ring::digest::{self, SHA256};
use std::path::Path;
use std::sync::Arc;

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
    read_backup(opened)
}

fn read_backup(opened: Arc<dyn DiskFile>) -> anyhow::Result<(Reader, Content)> {
    let reader = Reader::open(opened)?;
    reader.check()?;
    let content = Content::read(&reader)?;
    Ok((reader, content))
}

/// Opens the store that lies beside a member's own `snap/db`, unless that file is known to have all its writes.
fn store_beside(file: &Path) -> anyhow::Result<Option<Survivor>> {
    let file = file.canonicalize().unwrap_or_default();
    let is_behind = placeholder::is_text(&file) || placeholder::is_snapshot(&file) && !placeholder::is_final(&file);
    let Some(member) = file.ancestors().nth(2).filter(|member| is_behind && member.join(STORE).is_dir()) else {
        return Ok(None);
    };

    // Runbooks copy or rename the directory `member` before they restore from it.
    let link = tempfile::tempdir()?;
    let owner = DataDirectories::new(link.path());
    std::os::unix::fs::symlink(member, owner.member())?;
    ensure!(
        owner.has_log(),
        "{} may lack writes of the store beside it, whose log lies elsewhere. Use `quorate utl recover` with the member's data \
         directory and its log",
        file.display()
    );
    open_in_use(&owner).map(Some).with_context(|| format!("{} may lack writes of the store beside it", file.display()))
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
    let (reader, content) = match store_beside(file)? {
        None => open_backup(file, hash_check)?,
        Some(survivor) if cluster.members.len() == 1 => {
            return survivor.copy(directories, cluster, timeline_start, progress);
        }
        // The stores of several members differ in their files, and a snapshot makes them equal.
        Some(survivor) => read_backup(survivor.export(directories, cluster)?)?,
    };
    // As etcd does it: the log of a restored member holds one change for each member.
    let position = Some((cluster.members.len() as u64, 1));
    build(directories, cluster, |builder| {
        let taken = load_records(&reader, builder, progress)?;
        let checkpoint = checkpoint_of(content, taken);
        Ok((checkpoint, BuildPlan { position, timeline_start, ..BuildPlan::default() }))
    })
}
