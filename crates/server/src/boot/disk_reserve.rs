//! Keeps a member's [reserve of disk space](quorate_datadir::disk::Reserve) filled, logs its use, and releases it for a start on a
//! full disk. Such a start needs extra space, because the store replays the log, and the operator has to compact.

use quorate_datadir::disk::RESTART_BYTES;
use quorate_datadir::held::HeldDirectories;
use quorate_datadir::layout::{DataDirectories, WAL_SEGMENT_BYTES};
use quorate_net::log_throttle::LogThrottle;
use quorate_net::ticker;
use std::fs::{read_dir, remove_file};
use std::io;
use std::path::Path;
use std::time::Duration;

/// The size of a full reserve.
const RESERVE_BYTES: u64 = RESTART_BYTES + (32 << 20);
/// The reserve is released only once the operator has freed this much, so that a supervisor's restarts do not use it up.
const FREED_BYTES_MIN: u64 = 1 << 20;
/// The interval at which the reserve is filled again.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const LOG_INTERVAL: Duration = Duration::from_millis(500);

/// Releases the reserve if the member's disk is nearly full. Returns whether the log's disk has space for spare segments.
pub(super) fn release_reserve_if_full(directories: &DataDirectories) -> bool {
    let log_directory = directories.wal_directory();
    let spendable = directories.reserve().metadata().map_or(0, |file| file.len().saturating_sub(RESTART_BYTES));
    let needed = bytes_to_start(&log_directory);

    // On a full disk, the reserve is needed for writes, and must not go to spare segments.
    let is_full = free_bytes(&log_directory) < FREED_BYTES_MIN;
    let spendable_by_log = if directories.wal.is_none() && !is_full { spendable } else { 0 };
    let has_space = free_bytes(&log_directory) >= needed.saturating_sub(spendable_by_log);
    if !has_space {
        tracing::warn!(
            "path" = log_directory.display().to_string(),
            "free-bytes" = free_bytes(&log_directory),
            "the disk is nearly full: compact, delete keys, or make room"
        );
    }

    // The writes of a start spend the reserve in steps, too, which leaves nothing to the process that fills the disk.
    let is_spent = spendable < RESTART_BYTES;
    if is_spent && (FREED_BYTES_MIN..needed).contains(&free_bytes(&directories.member())) {
        // The reserve may be missing already.
        let _ = remove_file(directories.reserve());
    }
    has_space
}

/// Warns while writes spend the reserve. Never returns.
pub(super) async fn log_spending(directories: DataDirectories, held: HeldDirectories) {
    let warnings = LogThrottle::new();
    loop {
        ticker::tick(LOG_INTERVAL).await;
        if let Some(left_bytes) = held.reserve().take_spent().filter(|_| warnings.is_due()) {
            tracing::warn!(
                path = directories.data.display().to_string(),
                "reserve-bytes-left" = left_bytes,
                advice = "free some disk space now, because this member exits when its reserve and its log are used up",
                "the disk is full; this member spends its reserve"
            );
        }
    }
}

/// Fills the reserve whenever the disk has space for it. Never returns.
pub(super) async fn keep_reserve(directories: DataDirectories, held: HeldDirectories) {
    loop {
        let (directories, held) = (directories.clone(), held.clone());
        // A file system without `fallocate` gets no reserve.
        let _ = tokio::task::spawn_blocking(move || reserve(&directories, &held)).await;
        ticker::tick(CHECK_INTERVAL).await;
    }
}

fn reserve(directories: &DataDirectories, held: &HeldDirectories) -> io::Result<()> {
    let before = held.reserve().bytes();
    if before >= RESERVE_BYTES {
        return Ok(());
    }

    let available = free_bytes(&directories.member()).saturating_add(before);
    let bytes = reserve_bytes(before, available, bytes_to_start(&directories.wal_directory()));
    if bytes > before { held.grow_reserve(bytes) } else { Ok(()) }
}

/// Returns the size for a reserve of `before` bytes, which are a part of the `available` ones. Writes cannot spend the part for a
/// restart, so that part is created only if it leaves `needed` bytes.
fn reserve_bytes(before: u64, available: u64, needed: u64) -> u64 {
    if before < RESTART_BYTES && available < needed + RESTART_BYTES {
        return before;
    }
    RESERVE_BYTES.min(available.saturating_sub(WAL_SEGMENT_BYTES))
}

/// Returns the space for the log once more, and for a new segment.
fn bytes_to_start(log_directory: &Path) -> u64 {
    let files = read_dir(log_directory).into_iter().flatten().flatten();
    let log_files = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "wal"));
    let log_bytes: u64 = log_files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    log_bytes + WAL_SEGMENT_BYTES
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
    fn a_small_disk_gets_a_smaller_reserve() {
        let mib = |(before, available): (u64, u64)| reserve_bytes(before << 20, available << 20, 32 << 20) >> 20;
        assert_eq!([(0, 47), (0, 48), (0, 900), (16, 40)].map(mib), [0, 32, 48, 24]);
    }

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
