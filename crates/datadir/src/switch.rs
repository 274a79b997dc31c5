//! Switches a member to another timeline: moves its data aside, and moves the prepared directory in if there is one.
//!
//! All files stay inside the data directory and the log's directory, since each may be a volume of its own. A running member
//! only prepares and schedules the switch. The next start applies it, and resumes it after a crash. Invariant: no data is
//! removed, except for that of a drill which two later drills have replaced.

use crate::disk::{Durability, create_directory_durably, create_marker};
use crate::layout::{DataDirectories, KEPT_BY_RECOVERY, STORE};
use crate::lock::{LOCK, ensure_unused, lock_directory};
use anyhow::Context;
use quorate_go_compat::Timestamp;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The directory of a switch, in the data directory and in the log's.
const SWITCH: &str = "recovery";
/// The marker file that says that the old data has been set aside.
const VACATED: &str = "vacated";
/// The end of the name under which a drill keeps the data of an earlier drill.
const OF_DRILL: &str = "-drill";

/// For how long a switch keeps the data that it sets aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Only the operator deletes it.
    Always,
    /// A drill replaces an earlier drill. The next such switch deletes the data.
    UntilNextDrill,
}

/// The directories in which the next timeline is built.
pub fn prepared(directories: &DataDirectories) -> DataDirectories {
    DataDirectories {
        data: directories.data.join(SWITCH).join("new"),
        wal: directories.wal.as_ref().map(|wal| wal.join(SWITCH)),
    }
}

/// Removes what was prepared. Only the process that has locked the member's directory may call this.
pub fn discard(directories: &DataDirectories) -> anyhow::Result<()> {
    // An operator may have directories of this name, too. The one in the log's directory is made after the one in the data
    // directory, and removed before it.
    let is_marker = |name: &str| ["new", LOCK, VACATED].contains(&name) || name.starts_with(KEPT_BY_RECOVERY);
    let is_log = |name: &str| name == LOCK || name.ends_with(".wal") || name.ends_with(".spare");
    let switch = directories.data.join(SWITCH);
    if !holds_only(&switch, is_marker) {
        return Ok(());
    }

    let DataDirectories { data, wal } = prepared(directories);
    let log = wal.filter(|log| data.is_dir() && holds_only(log, is_log));
    for directory in log.iter().chain([&switch]) {
        fs::remove_dir_all(directory).with_context(|| format!("cannot remove {}", directory.display()))?;
    }
    Ok(())
}

/// Returns whether a directory exists, and `is_ours` accepts all names in it.
fn holds_only(directory: &Path, is_ours: impl Fn(&str) -> bool) -> bool {
    let is_accepted =
        |entry: io::Result<fs::DirEntry>| entry.is_ok_and(|entry| entry.file_name().to_str().is_some_and(&is_ours));
    fs::read_dir(directory).is_ok_and(|mut entries| entries.all(is_accepted))
}

/// Schedules the switch durably, with a marker file whose name is that under which the current data will be kept. Returns the
/// data directory that will keep this data, if there is any.
pub fn schedule(directories: &DataDirectories, stamp: &str, keep: Keep) -> anyhow::Result<Option<PathBuf>> {
    directories.ensure_readable()?;

    let suffix = if keep == Keep::UntilNextDrill { OF_DRILL } else { "" };
    let (switch, name) = (directories.data.join(SWITCH), format!("{KEPT_BY_RECOVERY}{stamp}{suffix}"));
    let marked =
        create_directory_durably(&switch, Durability::Synced).and_then(|()| create_marker(&switch.join(&name)));
    marked.with_context(|| format!("cannot write in {}", switch.display()))?;
    Ok(directories.has_store().then(|| directories.data.join(name)))
}

/// Applies a scheduled switch. Returns whether there was one.
pub fn apply_scheduled(directories: &DataDirectories) -> anyhow::Result<bool> {
    let switch = directories.data.join(SWITCH);
    let names =
        fs::read_dir(&switch).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let Some(name) = names.filter(|name| name.starts_with(KEPT_BY_RECOVERY)).min() else { return Ok(false) };
    let _lock = lock_directory(&switch, Durability::Synced)?;
    ensure_unused(&directories.member())?;

    // A store that cannot be read would pass for none, and the files beside it would be removed instead of kept.
    directories.ensure_readable()?;
    prepared(directories).ensure_readable()?;

    let steps = || -> io::Result<()> {
        if !switch.join(VACATED).exists() {
            put_aside(directories, &name)?;
            create_marker(&switch.join(VACATED))?;
        }
        move_in(directories)?;
        if !directories.has_store() && !directories.is_set_aside() {
            create_directory_durably(&directories.member(), Durability::Synced)?;
            create_marker(&directories.set_aside())?;
        }
        fs::remove_file(switch.join(&name))?;
        sync(&switch)
    };
    steps().with_context(|| format!("cannot finish the recovery in {}", directories.data.display()))?;
    discard(directories)?;

    if name.ends_with(OF_DRILL) {
        [&directories.data].into_iter().chain(&directories.wal).for_each(|parent| remove_earlier_drills(parent, &name));
    }
    Ok(true)
}

/// Removes the kept data of all drills but the `newest`. If a removal fails, the next drill tries again.
fn remove_earlier_drills(parent: &Path, newest: &str) {
    let is_earlier = |name: &str| {
        let stamp = name.strip_prefix(KEPT_BY_RECOVERY).and_then(|rest| rest.strip_suffix(OF_DRILL));
        name != newest && stamp.is_some_and(Timestamp::is_for_file_name)
    };
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_some_and(is_earlier) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// Returns the data that the last switch has put aside, if there is any. Data that cannot be read is an error.
pub fn kept(directories: &DataDirectories) -> anyhow::Result<Option<DataDirectories>> {
    let entries = match fs::read_dir(&directories.data) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.with_context(|| format!("cannot list {}", directories.data.display()))?,
    };
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let Some(name) = names.filter(|name| name.starts_with(KEPT_BY_RECOVERY)).max() else { return Ok(None) };

    let wal = directories.wal.as_ref().map(|wal| wal.join(&name)).filter(|wal| wal.is_dir());
    let kept = DataDirectories { data: directories.data.join(name), wal };
    fs::metadata(&kept.data).with_context(|| format!("cannot open {}", kept.data.display()))?;
    kept.ensure_readable()?;
    Ok(Some(kept).filter(DataDirectories::has_store))
}

fn put_aside(directories: &DataDirectories, name: &str) -> io::Result<()> {
    if !directories.has_store() {
        // A member without data has only marker files and its reserve.
        let remove = |path: &PathBuf| if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        return movable(directories)?.iter().try_for_each(remove);
    }

    if let Some(wal) = &directories.wal {
        move_files(&directories.wal_directory(), &wal.join(name), LOCK)?;
    }
    move_member(directories, &DataDirectories::new(directories.data.join(name)))
}

fn move_in(directories: &DataDirectories) -> io::Result<()> {
    let prepared = prepared(directories);
    if !prepared.has_store() {
        return Ok(());
    }
    if let (Some(from), Some(to)) = (&prepared.wal, &directories.wal) {
        move_files(from, to, LOCK)?;
    }
    move_member(&prepared, directories)
}

/// Moves the contents of a member's directory. The store goes last, so that it shows after a crash whether all has moved.
fn move_member(from: &DataDirectories, to: &DataDirectories) -> io::Result<()> {
    create_directory_durably(&to.member(), Durability::Synced)?;
    let (store, others): (Vec<_>, Vec<_>) = movable(from)?.into_iter().partition(|path| path.ends_with(STORE));
    for paths in [others, store] {
        for path in paths {
            fs::rename(&path, to.member().join(path.file_name().expect("a listing has names")))?;
        }
        sync(&to.member()).and_then(|()| sync(&from.member()))?;
    }
    Ok(())
}

/// Lists what belongs to the data in a member's directory. `--wal-dir` may lie there, as a mount or a link, and stays in its place.
fn movable(directories: &DataDirectories) -> io::Result<Vec<PathBuf>> {
    let wal = directories.wal.as_ref().and_then(|wal| wal.canonicalize().ok());
    let leads_to_wal =
        |path: &Path| wal.as_ref().is_some_and(|wal| path.canonicalize().is_ok_and(|path| wal.starts_with(path)));
    let is_of_switch = |name: &str| name == LOCK || name == SWITCH || name.starts_with(KEPT_BY_RECOVERY);

    let entries = match fs::read_dir(directories.member()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => entries?.collect::<io::Result<_>>()?,
    };
    let stays =
        |entry: &fs::DirEntry| entry.file_name().to_str().is_some_and(is_of_switch) || leads_to_wal(&entry.path());
    Ok(entries.into_iter().filter(|entry| !stays(entry)).map(|entry| entry.path()).collect())
}

/// Moves the files of a directory, except for one.
pub(crate) fn move_files(from: &Path, to: &Path, except: &str) -> io::Result<()> {
    create_directory_durably(to, Durability::Synced)?;
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        if entry.file_type()?.is_file() && entry.file_name() != except {
            fs::rename(entry.path(), to.join(entry.file_name()))?;
        }
    }
    sync(to).and_then(|()| sync(from))
}

pub(crate) fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

pub(crate) fn unless_absent(outcome: io::Result<()>) -> io::Result<()> {
    outcome.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: &str = "0000000000000001.wal";

    fn fill(directories: &DataDirectories, text: &str) {
        for path in [directories.member().join("store/CURRENT"), directories.wal_directory().join(SEGMENT)] {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
    }

    fn contents(directories: &DataDirectories) -> [String; 2] {
        [directories.member().join("store/CURRENT"), directories.wal_directory().join(SEGMENT)]
            .map(|path| fs::read_to_string(path).unwrap())
    }

    #[test]
    fn an_operators_directories_of_the_same_name_stay() {
        let root = std::env::temp_dir().join(format!("quorate-discard-{}", std::process::id()));
        let directories = DataDirectories { data: root.join("data"), wal: Some(root.join("wal")) };
        for saved in ["wal/recovery/0000000000000001.wal", "data/recovery/snapshot.db"].map(|path| root.join(path)) {
            fs::create_dir_all(saved.parent().unwrap()).unwrap();
            fs::create_dir_all(root.join("data/recovery")).unwrap();
            fs::write(&saved, "saved").unwrap();
            discard(&directories).unwrap();
            assert!(saved.exists());
        }
        fs::remove_dir_all(&root).unwrap();
    }

    #[test]
    fn a_store_that_cannot_be_read_stops_the_switch_and_the_log_stays() {
        let root = std::env::temp_dir().join(format!("quorate-unreadable-{}", std::process::id()));
        let directories = DataDirectories::new(root.clone());
        fill(&directories, "old");
        schedule(&directories, "1", Keep::Always).unwrap();

        // Unlike a missing permission, a loop of links also stops root.
        let store = directories.member().join("store");
        fs::remove_dir_all(&store).unwrap();
        std::os::unix::fs::symlink("store", &store).unwrap();
        assert!(apply_scheduled(&directories).is_err() && schedule(&directories, "2", Keep::Always).is_err());
        assert!(directories.wal_directory().join(SEGMENT).exists());

        std::os::unix::fs::symlink("unmounted", root.join("before-recovery-0")).unwrap();
        assert!(kept(&directories).is_err());
        fs::remove_dir_all(&root).unwrap();
    }

    #[test]
    fn a_switch_keeps_the_old_data_wherever_a_crash_interrupts_it() {
        let root = std::env::temp_dir().join(format!("quorate-switch-{}", std::process::id()));
        let wals = [None, Some(root.join("wal")), Some(root.join("data/member/wal"))];
        for (wal, steps_done) in wals.into_iter().flat_map(|wal| (0..4).map(move |steps| (wal.clone(), steps))) {
            let directories = DataDirectories { data: root.join("data"), wal };
            fill(&directories, "old");
            fill(&prepared(&directories), "new");
            assert!(!apply_scheduled(&directories).unwrap());
            let data = schedule(&directories, "1", Keep::Always).unwrap().unwrap();

            let steps: [&dyn Fn(); 3] = [
                &|| put_aside(&directories, "before-recovery-1").unwrap(),
                &|| drop(create_marker(&directories.data.join(SWITCH).join(VACATED)).unwrap()),
                &|| move_in(&directories).unwrap(),
            ];
            steps[..steps_done].iter().for_each(|step| step());
            assert!(apply_scheduled(&directories).unwrap() && !apply_scheduled(&directories).unwrap());

            let kept = kept(&directories).unwrap().unwrap();
            assert_eq!(kept.data, data);
            assert_eq!([contents(&directories), contents(&kept)], [["new"; 2], ["old"; 2]]);
            fs::remove_dir_all(&root).unwrap();
        }
    }

    #[test]
    fn a_drill_deletes_only_the_copies_of_earlier_drills() {
        let root = std::env::temp_dir().join(format!("quorate-drills-{}", std::process::id()));
        let directories = DataDirectories { data: root.join("data"), wal: Some(root.join("wal")) };
        let stamp =
            |night: u64| Timestamp::of(std::time::UNIX_EPOCH + std::time::Duration::from_secs(night)).for_file_name();
        fill(&directories, "real");
        for (night, keep) in (1..).zip([Keep::Always, Keep::UntilNextDrill, Keep::UntilNextDrill, Keep::UntilNextDrill])
        {
            fill(&prepared(&directories), "copy");
            schedule(&directories, &stamp(night), keep).unwrap();
            assert!(apply_scheduled(&directories).unwrap());
        }

        for parent in ["data", "wal"] {
            let names =
                fs::read_dir(root.join(parent)).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
            let mut kept: Vec<String> =
                names.filter_map(|name| Some(name.strip_prefix(KEPT_BY_RECOVERY)?.to_owned())).collect();
            kept.sort();
            assert_eq!(kept, [stamp(1), stamp(4) + OF_DRILL], "{parent}");
        }
        fs::remove_dir_all(&root).unwrap();
    }
}
