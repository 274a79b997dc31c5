//! Reserves disk space, so that a member can restart after its disk was full.
//!
//! Such a start needs extra space, because the store replays the log, and the operator has to compact. So the member keeps
//! a reserve file, which it deletes in that case and creates again once there is space.

use quorate_datadir::held::HeldDirectories;
use quorate_datadir::layout::{DataDirectories, WAL_SEGMENT_BYTES};
use quorate_net::ticker;
use std::fs::{read_dir, remove_file};
use std::io;
use std::path::Path;
use std::time::Duration;

/// The size of the reserve. The log that waits to be applied when a disk fills up is seldom larger.
const RESERVE_BYTES: u64 = 16 << 20;
/// The reserve is released only once the operator has freed this much, so that a supervisor's restarts do not use it up.
const FREED_BYTES_MIN: u64 = 1 << 20;
/// The interval at which a missing reserve is created again.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Releases the reserve if the member's disk is nearly full. Returns whether the log's disk has space for spare segments.
pub(super) fn release_reserve_if_full(directories: &DataDirectories) -> bool {
    let log_directory = directories.wal_directory();
    let has_space = has_space_for(&log_directory, &log_directory, 0);
    if !has_space {
        tracing::warn!(
            "path" = log_directory.display().to_string(),
            "free-bytes" = free_bytes(&log_directory),
            "the disk is nearly full: compact, delete keys, or make room"
        );
    }
    let member_directory = directories.member();
    if !has_space_for(&member_directory, &log_directory, 0) && free_bytes(&member_directory) >= FREED_BYTES_MIN {
        // The reserve may be missing already.
        let _ = remove_file(directories.reserve());
    }
    has_space
}

/// Creates the reserve whenever it is missing and the disk has space for it. Never returns.
pub(super) async fn keep_reserve(directories: DataDirectories, held: HeldDirectories) {
    loop {
        let (directories, held) = (directories.clone(), held.clone());
        // A file system without `fallocate` gets no reserve.
        let _ = tokio::task::spawn_blocking(move || reserve(&directories, &held)).await;
        ticker::tick(CHECK_INTERVAL).await;
    }
}

fn reserve(directories: &DataDirectories, held: &HeldDirectories) -> io::Result<()> {
    let is_there = directories.reserve().metadata().is_ok_and(|file| file.len() == RESERVE_BYTES);
    if is_there || !has_space_for(&directories.member(), &directories.wal_directory(), RESERVE_BYTES) {
        return Ok(());
    }
    held.reserve(RESERVE_BYTES)
}

/// Whether a directory's disk could take the log once more, a new segment, and `more`.
fn has_space_for(directory: &Path, log_directory: &Path, more: u64) -> bool {
    let files = read_dir(log_directory).into_iter().flatten().flatten();
    let log_files = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "wal"));
    let log_bytes: u64 = log_files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    free_bytes(directory) >= log_bytes + WAL_SEGMENT_BYTES + more
}

/// Returns the bytes that this process may still write. A disk that does not report them counts as having enough.
pub(super) fn free_bytes(directory: &Path) -> u64 {
    quorate_datadir::disk::free_bytes(directory).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_datadir::disk::Durability;
    use quorate_datadir::held::Locks;
    use quorate_datadir::lock::lock_directory;
    use quorate_telemetry::metrics::Metrics;
    use std::fs::File;

    #[test]
    fn a_reserve_is_made_once_and_anew_after_half_of_it_was() {
        let directory = std::env::temp_dir().join(format!("quorate-reserve-{}", std::process::id()));
        let directories = DataDirectories::new(&directory);
        let locks = Locks { member: lock_directory(&directories.member(), Durability::Unsynced).unwrap(), wal: None };
        let held =
            HeldDirectories::open(&directories, locks, Durability::Unsynced, Metrics::new().wal_times.clone()).unwrap();
        for _ in 0..2 {
            reserve(&directories, &held).unwrap();
            assert_eq!(directories.reserve().metadata().unwrap().len(), RESERVE_BYTES);
        }
        File::options().write(true).open(directories.reserve()).unwrap().set_len(RESERVE_BYTES / 2).unwrap();
        reserve(&directories, &held).unwrap();
        assert_eq!(directories.reserve().metadata().unwrap().len(), RESERVE_BYTES);
        assert!(release_reserve_if_full(&directories), "the disk of this test has room");
        assert!(directories.reserve().exists());
        std::fs::remove_dir_all(directory).unwrap();
    }
}
