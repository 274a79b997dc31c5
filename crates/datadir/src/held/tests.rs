//! Tests the changes that an operator may make to the directories of a running member, on the real file system.

use super::*;
use crate::lock::lock_directory;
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
        assert!(disk.remove(SEGMENT).is_err() && scene.held.reserve(1).is_err());
        assert!(scene.held.mark_superseded().is_err());

        assert_eq!(scene.shell(listing), before, "{script}");
        assert_eq!(scene.held.change(), Some(&*format!("{}/{change}", scene.root.display())));
        assert_eq!(scene.segment.read_at(&mut [0; 9], 0).unwrap(), 3, "open files stay readable");
    }
}

#[test]
fn a_change_of_the_log_displaces_the_member_until_it_exits() {
    let scene = Scene::new("log");
    scene.shell("mv log/1.wal aside");
    assert!(scene.held.check_some().unwrap().ends_with("log/1.wal was removed or moved away"));

    scene.shell("mv aside log/1.wal");
    assert!(scene.held.check_all().is_some() && scene.held.member_disk().is_displaced());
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
    scene.held.reserve(4_096).unwrap();

    scene.shell("cp -a data copy; chmod -R g+r data; touch data/member/lock data/member/notes; rm data/member/reserve");
    assert_eq!(scene.held.check_all(), None);
}

#[test]
fn routine_checks_reach_every_file_of_a_large_store() {
    let scene = Scene::new("large");
    let create = |number| scene.held.member.create(&format!("store/1/{number:03}.seg")).unwrap();
    let _open: Vec<_> = (0..3 * FILES_PER_CHECK).map(create).collect();

    scene.shell("rm data/member/store/1/050.seg");
    assert!((0..4).any(|_| scene.held.check_some().is_some()));
}

/// A directory may also be swapped between a check and the call that follows it.
#[test]
fn a_call_stays_in_the_directory_that_was_opened() {
    let scene = Scene::new("opened");
    scene.shell("mv data/member old; mkdir -p data/member/store/1");
    scene.held.member.disk.create("store/1/CHECKPOINT").unwrap();
    assert_eq!(scene.shell("find . -name CHECKPOINT"), "./old/store/1/CHECKPOINT\n");
}
