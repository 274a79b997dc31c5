//! Tests that the disk in memory keeps synced data, and can lose all other data.

use super::{Loss, MemoryDisk, SECTOR_BYTES};
use quorate_disk::{Disk, DiskFile, read_exact_at};
use std::collections::BTreeSet;
use std::sync::Arc;

fn disk_with_directory() -> MemoryDisk {
    let disk = MemoryDisk::new();
    disk.create_directory("data").unwrap();
    disk
}

fn create_durable(disk: &MemoryDisk, path: &str, contents: &[u8]) -> Arc<dyn DiskFile> {
    let file = disk.create(path).unwrap();
    file.write_at(contents, 0).unwrap();
    file.sync().unwrap();
    disk.sync_dir("data").unwrap();
    file
}

#[test]
fn unsynced_sectors_survive_in_any_subset() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..300 {
        let disk = disk_with_directory();
        let file = create_durable(&disk, "data/a", &[1; 3 * SECTOR_BYTES]);
        file.write_at(&[2; 3 * SECTOR_BYTES], 0).unwrap();
        disk.crash(seed);
        let contents = disk.contents("data/a").unwrap();
        assert_eq!(contents.len(), 3 * SECTOR_BYTES);
        let sectors: Vec<u8> = contents.chunks(SECTOR_BYTES).map(|sector| sector[0]).collect();
        assert!(contents.chunks(SECTOR_BYTES).all(|sector| sector.iter().all(|&byte| byte == sector[0])));
        outcomes.insert(sectors);
    }
    assert_eq!(outcomes.len(), 8, "each of three sectors is there or not");
}

#[test]
fn unsynced_growth_may_leave_any_length() {
    let lengths: BTreeSet<usize> = (0..300)
        .map(|seed| {
            let disk = disk_with_directory();
            let file = create_durable(&disk, "data/a", b"abc");
            file.write_at(&[9; 1_200], 3).unwrap();
            disk.crash(seed);
            let contents = disk.contents("data/a").unwrap();
            assert_eq!(&contents[..3], b"abc", "synced bytes stay");
            contents.len()
        })
        .collect();
    assert!(lengths.contains(&3) && lengths.contains(&1_203) && lengths.len() > 2, "{lengths:?}");
}

#[test]
fn unsynced_names_survive_or_not_and_a_rename_is_whole() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..100 {
        let disk = disk_with_directory();
        create_durable(&disk, "data/a", b"old");
        let file = disk.create("data/b").unwrap();
        file.write_at(b"new", 0).unwrap();
        file.sync().unwrap();
        disk.rename("data/b", "data/a").unwrap();
        disk.crash(seed);
        let contents = disk.contents("data/a").expect("a replaced file is never absent");
        outcomes.insert((contents, disk.contents("data/b").is_some()));
    }
    let old = b"old".to_vec();
    let expected = BTreeSet::from([(b"new".to_vec(), false), (old.clone(), true), (old, false)]);
    assert_eq!(outcomes, expected);
}

#[test]
fn a_fault_strikes_once_and_a_halt_stays() {
    let disk = disk_with_directory();
    let file = create_durable(&disk, "data/a", b"abc");
    disk.fail_after(1);
    file.write_at(b"x", 0).unwrap();
    file.write_at(b"y", 1).unwrap_err();
    file.write_at(b"z", 2).unwrap();
    assert_eq!(disk.contents("data/a").unwrap(), b"xbz");
    disk.halt_after(0);
    file.sync().unwrap_err();
    file.write_at(b"q", 0).unwrap_err();
    disk.list("data").unwrap_err();
    file.len().unwrap_err();
    disk.crash(1);
    file.len().unwrap_err();
    assert_eq!(disk.open("data/a").unwrap().len().unwrap(), 3);
}

#[test]
fn a_removed_file_stays_readable_through_its_handle_only() {
    let disk = disk_with_directory();
    let file = create_durable(&disk, "data/a", b"abc");
    disk.remove("data/a").unwrap();
    disk.sync_dir("data").unwrap();
    let mut buffer = [0; 8];
    assert_eq!(file.read_at(&mut buffer, 1).unwrap(), 2);
    assert_eq!(&buffer[..2], b"bc");
    assert!(disk.open("data/a").is_err());
    disk.crash(3);
    assert!(disk.paths().is_empty());
}

#[test]
fn a_removed_directory_is_gone_for_good_once_the_one_above_is_synced() {
    let mut came_back = BTreeSet::new();
    for seed in 0..40 {
        let disk = disk_with_directory();
        disk.create_directory("data/old").unwrap();
        disk.create("data/old/a").unwrap();
        disk.sync_dir("data/old").unwrap();
        disk.remove_directory("data/old").unwrap();
        assert!(disk.list_directories("data").unwrap().is_empty());
        let synced = disk.fork();
        synced.sync_dir("data").unwrap();
        synced.crash(seed);
        assert!(synced.paths().is_empty(), "seed {seed}");
        disk.crash(seed);
        came_back.insert(!disk.list("data/old").unwrap().is_empty());
    }
    assert_eq!(came_back.len(), 2);
}

/// What an NFS client does with a file that is removed while it is open.
#[test]
fn on_nfs_a_removed_open_file_keeps_a_name_and_its_directory() {
    let disk = MemoryDisk::nfs();
    disk.create_directory("data").unwrap();
    let busy = |outcome: std::io::Result<()>| outcome.unwrap_err().kind() == std::io::ErrorKind::ResourceBusy;
    let open = create_durable(&disk, "data/a", b"abc");
    drop(create_durable(&disk, "data/b", b"abc"));
    disk.remove("data/a").unwrap();
    let [left, other] = &disk.paths()[..] else { panic!("{:?}", disk.paths()) };
    assert!(left.starts_with("data/.nfs") && other == "data/b");
    assert!(busy(disk.remove(left)));
    assert!(busy(disk.remove_directory("data")));
    assert_eq!(disk.paths(), [&left[..]], "what is not open goes");
    disk.sync_dir("data").unwrap();
    let crashed = disk.fork();
    crashed.crash(1);
    assert_eq!(crashed.paths(), [&left[..]], "no client remembers it");
    crashed.remove_directory("data").unwrap();
    assert_eq!(open.len().unwrap(), 3);
    drop(open);
    assert!(disk.paths().is_empty());
    disk.remove_directory("data").unwrap();
    assert!(disk.list_directories("").unwrap().is_empty());
}

#[test]
fn synced_bytes_and_names_survive_every_loss() {
    for seed in 0..200 {
        let disk = MemoryDisk::seeded(seed);
        let handle = disk.handle();
        handle.create_directory("a/b").unwrap();
        let file = handle.create("a/b/f").unwrap();
        file.write_at(&[7; 2000], 100).unwrap();
        file.sync().unwrap();
        handle.sync_dir("a/b").unwrap();
        file.write_at(&[9; 3000], 2100).unwrap();
        disk.end_process(Loss::Unsynced);
        let file = disk.handle().open("a/b/f").unwrap();
        let read = read_exact_at(&*file, 100, 2000).unwrap();
        assert!(read[..1900].iter().all(|byte| *byte == 7), "seed {seed}");
    }
}

#[test]
fn unsynced_sectors_are_kept_lost_and_torn() {
    let (mut kept, mut lost, mut torn) = (0, 0, 0);
    for seed in 0..400 {
        let disk = MemoryDisk::seeded(seed);
        let handle = disk.handle();
        let file = handle.create("f").unwrap();
        file.write_at(&[1; 4096], 0).unwrap();
        file.sync().unwrap();
        handle.sync_dir("").unwrap();
        file.write_at(&[2; 4096], 0).unwrap();
        disk.end_process(Loss::Unsynced);
        let bytes = disk.contents("f").unwrap();
        assert_eq!(bytes.len(), 4096);
        for sector in bytes.chunks(SECTOR_BYTES) {
            assert!(sector.iter().all(|byte| *byte == sector[0]), "a sector is written whole, seed {seed}");
        }
        match bytes.iter().filter(|byte| **byte == 2).count() {
            0 => lost += 1,
            4096 => kept += 1,
            _ => torn += 1,
        }
    }
    assert!(kept > 50 && lost > 50 && torn > 50, "kept {kept} lost {lost} torn {torn}");
}

#[test]
fn unsynced_names_may_vanish_and_removals_may_come_undone() {
    let (mut created, mut removed) = (0, 0);
    for seed in 0..200 {
        let disk = MemoryDisk::seeded(seed);
        let handle = disk.handle();
        handle.create("old").unwrap();
        handle.sync_dir("").unwrap();
        handle.create("new").unwrap();
        handle.remove("old").unwrap();
        disk.end_process(Loss::Unsynced);
        created += usize::from(disk.contents("new").is_some());
        removed += usize::from(disk.contents("old").is_none());
    }
    assert!((20..180).contains(&created), "created {created}");
    assert!((20..180).contains(&removed), "removed {removed}");
}

#[test]
fn a_rename_leaves_the_old_or_the_new_target_never_neither() {
    for seed in 0..200 {
        let disk = MemoryDisk::seeded(seed);
        let handle = disk.handle();
        for (name, byte) in [("target", 1), ("aside", 2)] {
            let file = handle.create(name).unwrap();
            file.write_at(&[byte; 10], 0).unwrap();
            file.sync().unwrap();
        }
        handle.sync_dir("").unwrap();
        handle.rename("aside", "target").unwrap();
        disk.end_process(Loss::Unsynced);
        let target = disk.contents("target").unwrap();
        assert!(target == [1; 10] || target == [2; 10], "seed {seed}");
        assert_eq!(disk.contents("aside").is_some(), target == [1; 10], "seed {seed}");
    }
}

#[test]
fn the_end_of_the_process_alone_loses_nothing_and_kills_its_handles() {
    let disk = MemoryDisk::seeded(1);
    let handle = disk.handle();
    let file = handle.create("f").unwrap();
    file.write_at(b"hello", 0).unwrap();
    disk.end_process(Loss::Nothing);
    assert!(file.write_at(b"late", 0).is_err());
    assert!(handle.open("f").is_err());
    assert_eq!(disk.contents("f").unwrap(), b"hello");
    // The bytes are still unsynced: a later loss of power may take them.
    let gone = (0..100).any(|seed| {
        let disk = MemoryDisk::seeded(seed);
        disk.handle().create("f").unwrap().write_at(b"hello", 0).unwrap();
        disk.end_process(Loss::Nothing);
        disk.end_process(Loss::Unsynced);
        disk.contents("f").is_none()
    });
    assert!(gone);
}

#[test]
fn a_planned_failure_fails_everything_after_it_until_the_next_life() {
    let disk = MemoryDisk::seeded(3);
    let handle = disk.handle();
    let file = handle.create("f").unwrap();
    disk.halt_after(1);
    file.write_at(b"one", 0).unwrap();
    assert!(file.sync().is_err());
    assert!(file.write_at(b"two", 0).is_err());
    assert!(file.read_at(&mut [0; 1], 0).is_err());
    disk.end_process(Loss::Nothing);
    assert!(disk.handle().open("f").is_ok());
}

#[test]
fn a_shrunken_file_may_come_back_longer() {
    let longer = (0..100).any(|seed| {
        let disk = MemoryDisk::seeded(seed);
        let handle = disk.handle();
        let file = handle.create("f").unwrap();
        file.write_at(&[5; 2048], 0).unwrap();
        file.sync().unwrap();
        handle.sync_dir("").unwrap();
        file.set_len(10).unwrap();
        disk.end_process(Loss::Unsynced);
        disk.contents("f").unwrap() == vec![5; 2048]
    });
    assert!(longer);
}

/// What a failed sync forgot is read as if it were there, and synced without being written, until the power goes.
#[test]
fn a_failed_sync_leaves_sectors_that_only_look_clean() {
    let (mut lost, mut rewritten) = (0, 0);
    for seed in 0..100 {
        let disk = MemoryDisk::seeded(seed);
        let file = disk.handle().create("f").unwrap();
        file.write_at(&[1; SECTOR_BYTES], 0).unwrap();
        file.sync().unwrap();
        disk.handle().sync_dir("").unwrap();
        file.write_at(&[2; SECTOR_BYTES], 0).unwrap();
        disk.halt_after(0);
        file.sync().unwrap_err();
        disk.end_process(Loss::Nothing);
        let file = disk.handle().open("f").unwrap();
        assert_eq!(read_exact_at(&*file, 0, SECTOR_BYTES).unwrap(), [2; SECTOR_BYTES]);
        if seed % 2 == 0 {
            file.write_at(&[2], 0).unwrap();
        }
        file.sync().unwrap();
        disk.end_process(Loss::Unsynced);
        match (seed % 2, disk.contents("f").unwrap()[1]) {
            (0, 2) => rewritten += 1,
            (0, _) => panic!("seed {seed}: what was written again is gone"),
            (_, first) => lost += u64::from(first == 1),
        }
    }
    assert!(rewritten == 50 && lost > 10, "{rewritten} {lost}");
}
