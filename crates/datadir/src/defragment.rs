//! Removes the compacted values from the store of a member that does not run.

use crate::disk::{Durability, RealDisk};
use crate::layout::{DataDirectories, REVISION_LOG, STORE};
use crate::lock::lock_directory;
use crate::reading_disk::ReadingDisk;
use anyhow::{Context, bail};
use quorate_consensus::replay;
use quorate_consensus::wal::Wal;
use quorate_store::store::{Bootstrap, Store, StoreConfig};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

const STEP_BYTES: usize = 1 << 20;

/// The result of a defragmentation.
pub struct Defragmented {
    /// The change of the store's size.
    pub bytes: i64,
    /// Whether the whole log was applied first. Otherwise the newest compaction may be missing.
    pub is_current: bool,
}

/// Rewrites every file that has a compacted value.
pub fn defragment(directories: &DataDirectories) -> anyhow::Result<Defragmented> {
    directories.ensure_usable()?;
    let _lock = lock_directory(&directories.member(), Durability::Synced)?;
    let rewritten = rewrite(directories);

    // Operators run this as root, and the member must be able to open the new files.
    restore_ownership(&directories.member().join(STORE))?;
    rewritten
}

fn rewrite(directories: &DataDirectories) -> anyhow::Result<Defragmented> {
    let disk = Arc::new(RealDisk::new(directories.member(), Durability::Synced));
    let mut store = Store::open(disk, STORE, StoreConfig { revlog: REVISION_LOG }, Bootstrap::default())?;
    let reader = store.reader();

    // After a crash, the newest compaction may be only in the log.
    let (wal_root, wal_name) = directories.wal_parts();
    let mut is_current = false;
    if let Some((_, log)) = Wal::read(&ReadingDisk::new(wal_root), &wal_name)? {
        is_current =
            log.entries.last().is_none_or(|last| last.index <= log.hard_state.commit.max(reader.applied_index()));
        let committed = reader.applied_index() + 1..=log.hard_state.commit;
        for entry in log.entries.into_iter().filter(|entry| committed.contains(&entry.index)) {
            replay::apply(&mut store, entry)?;
        }
    }

    let before = reader.stats().disk_bytes;
    store.defragment();
    while store.is_defragmenting() {
        let has_more = store.maintain(STEP_BYTES)?;
        if store.has_files_to_release() || (!has_more && store.awaits_checkpoint()) {
            store.checkpoint()?;
        } else if !has_more && store.is_defragmenting() {
            if let Some(reason) = reader.health().corrupt_reason() {
                bail!("{reason}; `quorate utl check` says what to do");
            }
            let task = store.begin_compression(None).context("no space left on device; free 32 MiB and try again")?;
            store.end_compression(task.run())?;
        }
    }

    Ok(Defragmented { bytes: reader.stats().disk_bytes.cast_signed() - before.cast_signed(), is_current })
}

/// Gives each file below `directory` to the owner of its directory.
fn restore_ownership(directory: &Path) -> io::Result<()> {
    let owner = fs::metadata(directory)?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let found = entry.metadata()?;
        if found.is_dir() {
            restore_ownership(&entry.path())?;
        } else if found.uid() != owner.uid() && found.nlink() == 1 {
            lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
    }
    Ok(())
}
