//! What stands at the path of etcd's data file, `member/snap/db`, in a member's directory.
//!
//! Start scripts replace a member unless `test -f` finds that file, and etcd must fail on it. A [`TEXT`] meets both needs. But backup
//! jobs for etcd copy the file, so a cluster that came from etcd keeps a real snapshot there, beside the directory [`GUARD`].

use quorate_etcd_files::export::SUM_BYTES;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Every release recognizes the placeholder by these exact words.
pub(crate) const TEXT: &str = "This file only tells start scripts that a member of Quorate has data in this folder. It holds no data, \
                               and a copy of it is no backup: use `etcdctl snapshot save`.\n";
/// Before etcd opens its data file, it writes a file of this name to test its permissions. A directory makes that fail, even for
/// root. It holds an empty file that is named after the snapshot's checksum, which tells the member's own snapshot from any other.
pub(crate) const GUARD: &str = ".touch";
/// A file of this name in [`GUARD`] says that the member has stopped, and that its snapshot lacks nothing.
pub(crate) const FINAL: &str = "final";

/// Returns whether the path has the snapshot that a member has written as it stopped.
pub(crate) fn is_final(path: &Path) -> bool {
    is_snapshot(path) && path.with_file_name(GUARD).join(FINAL).exists()
}

/// Returns whether the path has the text.
pub(crate) fn is_text(path: &Path) -> bool {
    let is_as_long = path.metadata().is_ok_and(|file| file.len() == TEXT.len() as u64);
    is_as_long && fs::read(path).is_ok_and(|content| content == TEXT.as_bytes())
}

/// Returns whether the path has the snapshot that a member has last put there.
pub(crate) fn is_snapshot(path: &Path) -> bool {
    let sum = || {
        let (file, mut sum) = (File::open(path).ok()?, [0; SUM_BYTES]);
        let offset = file.metadata().ok()?.len().checked_sub(SUM_BYTES as u64)?;
        file.read_exact_at(&mut sum, offset).ok().map(|()| sum)
    };

    // Closing a file of etcd could release a lock that this process has on it, so the guard is looked at first.
    let guard = path.with_file_name(GUARD);
    guard.is_dir() && sum().is_some_and(|sum| guard.join(name_of(&sum)).exists())
}

/// Returns the name in [`GUARD`] for a snapshot with this checksum.
pub(crate) fn name_of(sum: &[u8; SUM_BYTES]) -> String {
    sum.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

/// Puts the text at the path, atomically and durably. `temporary` is a name on the same file system.
pub(crate) fn write_text(path: &Path, temporary: &Path) -> io::Result<()> {
    let mut file = File::create(temporary)?;
    file.write_all(TEXT.as_bytes()).and_then(|()| file.sync_all())?;
    fs::rename(temporary, path)?;
    File::open(path.parent().expect("it lies in the member's directory"))?.sync_all()
}

/// Puts the text in the place of the member's snapshot, and then removes the guard.
pub(crate) fn remove_snapshot(path: &Path) -> io::Result<()> {
    if is_snapshot(path) {
        write_text(path, &path.with_extension("new"))?;
    }
    let guard = path.with_file_name(GUARD);
    if guard.is_dir() { fs::remove_dir_all(guard) } else { Ok(()) }
}
