//! Tests the changes that an operator may make to the directories of a running member, on the real file system.

use super::*;
use crate::lock::lock_directory;
use quorate_store::storage::disk::wait_while_busy;
use std::cell::Cell;
use std::process::Command;
use std::time::Duration;

const SEGMENT: &str = "store/1/a.seg";

#[derive(Debug)]
struct NoTimer;

impl DiskTimer for NoTimer {
    fn wrote(&self, _took: Duration) {}
    fn synced(&self, _took: Duration) {}
}

/// A member with one open segment and one open log file, in `data` and `log`.
struct Scene {
    root: PathBuf,
    held: HeldDirectories,
    segment: Arc<dyn DiskFile>,
    _log: Arc<dyn DiskFile>,
}

impl Scene {
    fn new(name: &str) -> Self {
        let root = std::env::temp_dir().join(format!("quorate-held-{}-{name}", std::process::id()));
        let directories = DataDirectories { data: root.join("data"), wal: Some(root.join("log")) };
        let lock = |directory: &Path| lock_directory(directory, Durability::Unsynced).unwrap();
        let locks = Locks { member: lock(&directories.member()), wal: directories.wal.as_deref().map(lock) };
        let held = HeldDirectories::open(&directories, locks, Durability::Unsynced, Arc::new(NoTimer)).unwrap();

        held.member.create_directory("store/1").unwrap();
        let segment = held.member.create(SEGMENT).unwrap();
        segment.write_at(b"own", 0).unwrap();
        Self { _log: held.wal.create("log/1.wal").unwrap(), root, held, segment }
    }

    fn shell(&self, script: &str) -> String {
        let output = Command::new("sh").args(["-ec", script]).current_dir(&self.root).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.root);
    }
}

#[test]
fn nothing_is_written_after_someone_else_has_changed_the_directory() {
    for (script, change) in [
        ("cp -a data/member new; mv data/member old; mv new data/member", "data/member was replaced"),
        ("mv data old", "data/member was removed or moved away"),
        ("mv data old; ln -s data data", "data/member was removed or moved away"),
        ("rm -r data/*", "data/member was removed or moved away"),
        ("rm -r data/member/*", "data/member/lock was removed or moved away"),
        (": > data/member/lock", "data/member/lock was overwritten"),
        ("mv data/member/store old; cp -a old data/member/store", "data/member/store/1/a.seg was replaced"),
        ("rm data/member/store/1/a.seg", "data/member/store/1/a.seg was removed or moved away"),
    ] {
        let scene = Scene::new("changed");
        let listing = "find . | sort; find . -type f | sort | xargs -r cksum";
        let before = scene.shell(&format!("{script}; {listing}"));

        // No check has run yet, so the first call must notice the change by itself.
        let (disk, log) = (scene.held.member_disk(), scene.held.wal_disk());
        assert!(disk.create("store/1/CHECKPOINT").is_err() && log.create("log/2.wal").is_err(), "{script}");
        assert!(disk.create_directory("store/2").is_err() && disk.remove_directory("store").is_err());
        assert!(disk.rename(SEGMENT, "b").is_err() && disk.link(SEGMENT, "b").is_err());
        assert!(disk.remove(SEGMENT).is_err() && scene.held.grow_reserve(1).is_err());
        assert!(scene.held.mark_superseded().is_err());
        assert_eq!(
            disk.list("store/1").unwrap_err().kind(),
            ErrorKind::ResourceBusy,
            "an error is never an empty list"
        );
        assert_eq!(disk.create_vital("store/1/b.seg").err().unwrap().kind(), ErrorKind::ResourceBusy);

        assert_eq!(scene.shell(listing), before, "{script}");
        assert_eq!(scene.held.change(), Some(format!("{}/{change}", scene.root.display())));
        assert_eq!(scene.segment.read_at(&mut [0; 9], 0).unwrap(), 3, "open files stay readable");
    }
}

#[test]
fn a_member_goes_on_when_its_own_files_are_back_but_not_with_a_copy() {
    for path in ["data", "data/member/store", "log", "log/1.wal"] {
        let scene = Scene::new("back");
        scene.shell(&format!("mv {path} aside"));
        assert!(scene.held.check().unwrap().ends_with("was removed or moved away"), "{path}");

        scene.shell(&format!("cp -a aside {path}"));
        assert!(scene.held.check().unwrap().ends_with("was replaced"), "{path}");

        scene.shell(&format!("rm -r {path}; mv aside {path}"));
        assert_eq!(scene.held.check(), None, "{path}");
        scene.held.member_disk().create("store/1/CHECKPOINT").unwrap();
    }
}

#[test]
fn closing_a_removed_file_does_not_end_the_displacement() {
    let scene = Scene::new("closed");
    let file = scene.held.member.create("store/1/b.seg").unwrap();
    scene.shell("rm data/member/store/1/b.seg");
    assert!(scene.held.check().is_some());

    drop(file);
    assert!(scene.held.check().is_some());
}

#[test]
fn a_waiting_thread_creates_its_file_when_the_directory_is_back() {
    let scene = Scene::new("waiting");
    scene.shell("mv data aside");
    assert!(scene.held.check().is_some());

    std::thread::scope(|scope| {
        let create = || wait_while_busy(|| scene.held.member.create_vital("store/1/b.seg"));
        scope.spawn(move || create().unwrap().write_at(b"late", 0).unwrap());
        scene.shell("mv aside data");
        assert_eq!(scene.held.check(), None);
    });
    assert_eq!(scene.shell("cat data/member/store/1/b.seg"), "late");
}

#[test]
fn a_missing_directory_without_open_files_displaces_the_member_that_needs_it() {
    let scene = Scene::new("needed");
    assert_eq!(scene.held.member.create_vital("store/2/a.seg").err().unwrap().kind(), ErrorKind::ResourceBusy);
    assert!(scene.held.check().unwrap().ends_with("store/2 was removed or moved away"));
}

#[test]
fn a_call_waits_for_file_descriptors_but_is_not_repeated_after_another_error() {
    let scene = Scene::new("descriptors");
    let errors = Cell::new(&[Errno::MFILE, Errno::NFILE, Errno::IO][..]);
    let failing = |_files: MutexGuard<'_, Files>| Err::<(), _>(errors.replace(&errors.get()[1..])[0].into());
    let error = wait_while_busy(|| scene.held.member.call(&[], None, failing)).unwrap_err();
    assert_eq!(Errno::from_io_error(&error), Some(Errno::IO));

    assert!(scene.held.member.is_busy() && !scene.held.member.is_displaced());
    assert!(scene.held.check().is_none() && !scene.held.member.is_busy());
}

/// Replacing the new name stands in for a file system that gives each name its own inode number.
#[test]
fn a_hard_link_may_have_another_inode_number() {
    let scene = Scene::new("link");
    scene.held.member.link(SEGMENT, "b.seg").unwrap();
    scene.shell("cd data/member; cp b.seg copy; mv copy b.seg");
    assert_eq!(scene.held.check(), None);
}

#[test]
fn the_members_own_changes_and_harmless_ones_displace_nothing() {
    let scene = Scene::new("own");
    let disk = scene.held.member_disk();
    let _copy = disk.create("store/1/a.new").unwrap();
    disk.rename("store/1/a.new", SEGMENT).unwrap();
    disk.create_directory("store/2").unwrap();
    disk.link(SEGMENT, "store/2/a.seg").unwrap();
    disk.remove_directory("store/1").unwrap();
    let _removed = disk.create("store/2/b.seg").unwrap();
    disk.remove("store/2/b.seg").unwrap();
    scene.held.grow_reserve(4_096).unwrap();

    scene.shell("cp -a data copy; chmod -R g+r data; touch data/member/lock data/member/notes; rm data/member/reserve");
    assert_eq!(scene.held.check(), None);
}

#[test]
fn a_routine_check_reaches_every_file_of_a_large_store() {
    let scene = Scene::new("large");
    let create = |number| scene.held.member.create(&format!("store/1/{number:03}.seg")).unwrap();
    let _open: Vec<_> = (0..100).map(create).collect();

    scene.shell("rm data/member/store/1/050.seg");
    assert!(scene.held.check().is_some());
}

/// A directory may also be swapped between a check and the call that follows it.
#[test]
fn a_call_stays_in_the_directory_that_was_opened() {
    let scene = Scene::new("opened");
    scene.shell("mv data/member old; mkdir -p data/member/store/1");
    scene.held.member.disk.create("store/1/CHECKPOINT").unwrap();
    assert_eq!(scene.shell("find . -name CHECKPOINT"), "./old/store/1/CHECKPOINT\n");
}
