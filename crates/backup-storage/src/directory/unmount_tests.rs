//! A mount can go away between any two system calls. These tests exchange the destination with an empty directory, which does the
//! same to its path, and needs no privileges.

use crate::{DestinationClient, Purpose};
use quorate_backup::storage::ObjectStorage;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tempfile::TempDir;

const SERIES: &str = "2026-01-02T03-04-05.000-0000000000000001";

struct Volume {
    point: PathBuf,
    /// The bare mount point while the volume is mounted, and the volume while it is not.
    covered: PathBuf,
    storage: DestinationClient,
    _parent: TempDir,
}

impl Volume {
    fn new() -> Self {
        let parent = tempfile::tempdir().unwrap();
        let (point, covered) = (parent.path().join("point"), parent.path().join("covered"));
        fs::create_dir_all(point.join(SERIES)).unwrap();
        fs::create_dir(&covered).unwrap();
        let storage = DestinationClient::existing(point.to_str().unwrap(), Purpose::Upload);
        Self { point, covered, storage, _parent: parent }
    }

    fn exchange(&self) {
        renameat_with(CWD, &self.point, CWD, &self.covered, RenameFlags::EXCHANGE).unwrap();
    }

    /// Returns the first 50 successes of `call`, while the mount comes and goes. The volume is mounted afterwards.
    fn successes<T, E>(&self, call: impl Fn(usize) -> Result<T, E>) -> Vec<T> {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Relaxed) {
                    self.exchange();
                    self.exchange();
                }
            });
            let successes: Vec<T> = (0..100_000).filter_map(|attempt| call(attempt).ok()).take(50).collect();
            is_done.store(true, Relaxed);
            assert_eq!(successes.len(), 50);
            successes
        })
    }
}

#[test]
fn no_write_reaches_the_bare_mount_point() {
    let volume = Volume::new();
    let written = volume.successes(|attempt| {
        let name = format!("{SERIES}/log/{attempt}");
        volume.storage.put(&name, "entries".into()).map(|()| name)
    });

    assert_eq!(fs::read_dir(&volume.covered).unwrap().count(), 0);
    for name in written {
        assert_eq!(fs::read(volume.point.join(name)).unwrap(), b"entries");
    }
}

#[test]
fn no_object_seems_lost() {
    let volume = Volume::new();
    let names = ["base/1", "log/2", "manifest"].map(|name| format!("{SERIES}/{name}"));
    for name in &names {
        volume.storage.put(name, "contents".into()).unwrap();
    }

    for listed in volume.successes(|_| volume.storage.list(SERIES)) {
        assert_eq!(listed.into_iter().map(|object| object.name).collect::<Vec<_>>(), names);
    }
    assert!(volume.successes(|_| volume.storage.get(&names[2])).iter().all(Option::is_some));
}

#[test]
fn a_copy_ends_where_it_began() {
    let (volume, name) = (Volume::new(), format!("{SERIES}/base/1"));
    let mut upload = volume.storage.begin(&name).unwrap();
    upload.write(vec![1; crate::PART_BYTES].into()).unwrap();
    assert_eq!(volume.storage.get(&name), Ok(None));

    volume.exchange();
    upload.finish().unwrap();
    assert_eq!(fs::read_dir(&volume.point).unwrap().count(), 0);
    assert_eq!(fs::metadata(volume.covered.join(name)).unwrap().len(), crate::PART_BYTES as u64);
}

/// The uploader reads its manifest before it writes. A series from before the mount does not let that write through.
#[test]
fn a_change_goes_only_to_the_directory_that_was_read() {
    let (volume, name) = (Volume::new(), format!("{SERIES}/manifest"));
    volume.storage.put(&name, "current".into()).unwrap();
    fs::create_dir(volume.covered.join(SERIES)).unwrap();
    fs::write(volume.covered.join(&name), "old").unwrap();

    let put = || volume.storage.put(&name, "next".into());
    let changes: [&dyn Fn() -> _; 2] = [&put, &|| volume.storage.remove(std::slice::from_ref(&name))];
    for change in changes {
        assert_eq!(volume.storage.get(&name), Ok(Some("current".into())));
        volume.exchange();
        assert!(change().is_err());
        assert_eq!(volume.storage.get(&name), Ok(Some("old".into())));
        volume.exchange();
    }

    // The return of the mount costs no failure.
    assert_eq!(volume.storage.get(&name), Ok(Some("current".into())));
    assert_eq!(put(), Ok(()));
}
