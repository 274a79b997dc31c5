//! Undoes an adoption: sets Quorate's files aside, and puts etcd's kept files back.
//!
//! Every step is a rename, so the files keep their owner, and only the member's own snapshot is deleted.
//! Invariants, wherever the process is killed:
//!
//! - Quorate refuses the directory from before the first rename until after the last one.
//! - etcd refuses it until its data file replaces our placeholder, and by then it has all its other files.
//! - A repetition goes on where the process ended.

use super::checks::lock_out;
use super::{WORK, committed, finish, is_closed, is_pending, kept, source_file};
use crate::disk::{Durability, create_directory_durably, create_marker};
use crate::import::EtcdFiles;
use crate::layout::{DataDirectories, KEPT_BY_RETURN, KEPT_OF_ETCD, STORE};
use crate::lock::{LOCK, ensure_unused, lock_directory};
use crate::recover::open_stopped;
use crate::switch::{move_files, sync, unless_absent};
use anyhow::{Context, bail, ensure};
use quorate_proto::quoratepb::DataSummary;
use std::fs::{self, File};
use std::io;
use std::path::Path;

/// The directory among the kept files that collects Quorate's. It exists only while a return is unfinished.
const RETURNING: &str = "returning";
/// The empty file in the member's directory whose modification time is that of the return.
pub(super) const RETURNED: &str = "returned-to-etcd";

/// How far the migration of a directory has come.
pub enum Stage {
    /// etcd can run on the directory.
    Open,
    /// The member has closed the directory to etcd, and holds no write of its own.
    Closed,
    /// Quorate has run on the directory. Its data may be unreadable, which does not prevent the return.
    Migrated(anyhow::Result<DataSummary>),
    /// An earlier return was interrupted.
    Returning,
}

/// Checks that a stopped member can return to etcd. It changes nothing.
pub fn inspect(directories: &DataDirectories) -> anyhow::Result<Stage> {
    directories.ensure_readable()?;
    ensure_unused(&directories.member())?;

    if let Some(kept) = unfinished(directories) {
        ensure_log_directory(&kept)?;
        return Ok(Stage::Returning);
    }
    if let Some(file) = source_file(directories) {
        lock_etcd_file(&file, directories)?;
        return Ok(if is_closed(directories) { Stage::Closed } else { Stage::Open });
    }
    if is_pending(directories) {
        let has_log_inside = committed(&DataDirectories::new(&directories.data)).wal_directory().is_dir();
        ensure!(has_log_inside == directories.wal.is_none(), "give the --wal-dir that the member ran with, or none");
        ensure_log_directory(&committed(directories))?;
        return Ok(Stage::Closed);
    }

    let name = directories.data.display();
    let Some((file, kept)) = kept(directories).and_then(|kept| Some((kept.etcd_file()?, kept))) else {
        bail!(
            "{name} has no {KEPT_OF_ETCD}TIME/member/snap/db, where a migration in place keeps etcd's data. Return with a \
             snapshot instead (docs/migration.md)"
        );
    };
    ensure!(
        is_closed(directories) && !directories.has_etcd_log(),
        "{} is not as the migration left it, and may have newer files of etcd than {}",
        directories.member().display(),
        kept.data.display()
    );
    ensure_log_directory(&kept)?;
    lock_etcd_file(&file, &kept)?;
    EtcdFiles::open(&file, &kept.snapshots(), &kept.wal_directory())
        .context("etcd's kept files are damaged. Return with a snapshot instead (docs/migration.md)")?;
    Ok(Stage::Migrated(open_stopped(directories).map(|survivor| survivor.data_summary())))
}

/// Gives a directory that [`inspect`] has accepted back to etcd. Returns where Quorate's files are now, if it had any.
pub fn put_back(directories: &DataDirectories) -> anyhow::Result<Option<DataDirectories>> {
    let context = || format!("cannot move the files in {}; run this command again", directories.data.display());
    if let Some(file) = source_file(directories).filter(|_| unfinished(directories).is_none()) {
        let _lock = lock_etcd_file(&file, directories)?;
        ensure!(
            source_file(directories).as_ref() == Some(&file),
            "a member has just changed the directory: stop it first"
        );
        reopen(&file, directories).with_context(context)?;
        return Ok(None);
    }

    let _lock = lock_directory(&directories.member(), Durability::Synced)?;
    finish(directories)?;
    let kept = kept(directories).with_context(|| format!("etcd's files have not left {WORK}"))?;
    let steps = || {
        set_aside(directories, &kept)?;
        move_back(directories, &kept)?;
        conclude(directories, &kept)
    };
    steps().map(Some).with_context(context)
}

/// Refuses a directory whose return to etcd has begun and not ended.
pub fn ensure_not_returning(directories: &DataDirectories) -> anyhow::Result<()> {
    ensure!(
        unfinished(directories).is_none(),
        "{} has an unfinished return to etcd. Run `quorate utl return-to-etcd` on it again",
        directories.data.display()
    );
    Ok(())
}

/// Refuses a directory on which etcd has not run since its return. Its service still starts Quorate, and would undo the return.
pub(super) fn ensure_etcd_has_run(directories: &DataDirectories) -> anyhow::Result<()> {
    // etcd writes its data file at each start.
    let modified = |path: &Path| fs::metadata(path).and_then(|file| file.modified()).ok();
    let marker = directories.member().join(RETURNED);
    let times = modified(&marker).zip(directories.etcd_file().and_then(|file| modified(&file)));
    ensure!(
        times.is_none_or(|(returned, written)| returned < written),
        "it was returned to etcd, which has not run on it since. Make the service start etcd's own program again. To migrate \
         again instead, delete {}. But if this member has served in a Quorate cluster that still runs, replace the member \
         (`quorate ctl member replace`)",
        marker.display()
    );
    Ok(())
}

/// Returns the kept files from which an unfinished return takes.
fn unfinished(directories: &DataDirectories) -> Option<DataDirectories> {
    kept(directories).filter(|kept| below(kept, RETURNING).data.is_dir())
}

fn below(parent: &DataDirectories, name: &str) -> DataDirectories {
    DataDirectories { data: parent.data.join(name), wal: parent.wal.as_ref().map(|wal| wal.join(name)) }
}

fn ensure_log_directory(directories: &DataDirectories) -> anyhow::Result<()> {
    let log = directories.wal_directory();
    ensure!(log.is_dir(), "there is no log in {}: give the --wal-dir that the member ran with", log.display());
    Ok(())
}

fn lock_etcd_file(file: &Path, directories: &DataDirectories) -> anyhow::Result<File> {
    lock_out(file, &directories.wal_directory())?
        .with_context(|| format!("a running member uses {}: stop it first", directories.data.display()))
}

/// Moves Quorate's files out of the way, unless etcd's have begun to come back.
fn set_aside(directories: &DataDirectories, kept: &DataDirectories) -> io::Result<()> {
    if directories.has_etcd_log() {
        return Ok(());
    }

    let aside = below(kept, RETURNING);
    create_directory_durably(&aside.member(), Durability::Synced)?;
    unless_absent(fs::rename(directories.member().join(STORE), aside.member().join(STORE)))?;
    move_files(&directories.member(), &aside.member(), LOCK)?;
    move_files(&directories.wal_directory(), &aside.wal_directory(), "")
}

fn move_back(directories: &DataDirectories, kept: &DataDirectories) -> io::Result<()> {
    move_files(&kept.wal_directory(), &directories.wal_directory(), "")?;
    move_files(&kept.snapshots(), &directories.snapshots(), "db")?;
    kept.etcd_file().map_or(Ok(()), |file| reopen(&file, directories))
}

/// Puts etcd's data file in the place of our placeholder.
fn reopen(file: &Path, directories: &DataDirectories) -> io::Result<()> {
    directories.remove_snapshot()?;
    if is_closed(directories) {
        create_marker(&directories.member().join(RETURNED))?;
        fs::rename(file, directories.etcd_db_path())?;
    }
    sync(&directories.snapshots())
}

/// Gives Quorate's files their lasting name, which ends the return.
fn conclude(directories: &DataDirectories, kept: &DataDirectories) -> io::Result<DataDirectories> {
    let kept_name = kept.data.file_name().expect("it was found by its name").to_string_lossy();
    let mut name = kept_name.replacen(KEPT_OF_ETCD, KEPT_BY_RETURN, 1);
    while directories.data.join(&name).exists() {
        name.push('+');
    }
    let (from, to) = (below(kept, RETURNING), below(directories, &name));

    if let (Some(from), Some(to)) = (&from.wal, &to.wal) {
        unless_absent(fs::rename(from, to))?;
        sync(&directories.wal_directory())?;
    }
    // This command may have made the lock file as root, and a later migration as etcd's user could not open that.
    fs::rename(directories.member().join(LOCK), from.member().join(LOCK))?;
    fs::rename(&from.data, &to.data)?;
    sync(&directories.data)?;

    // A directory in which the operator keeps something stays.
    let emptied = [kept.wal_directory(), kept.snapshots(), kept.member(), kept.data.clone()];
    for directory in emptied {
        let _ = fs::remove_dir(directory);
    }
    Ok(to)
}
