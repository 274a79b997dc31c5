//! What stands at the path of etcd's data file, `member/snap/db`, in a member's directory.
//!
//! Start scripts replace a member unless `test -f` finds that file, and etcd must fail on it. A [`TEXT`] meets both needs. But backup
//! jobs for etcd copy the file, and would go on to save that text without an error. A real snapshot there would always be stale.
//!
//! So where such jobs may exist, the placeholder is a link to a regular file that nobody can read or write, which only the kernel
//! can provide. It is not used everywhere, because it also fails a copy of the whole directory that follows links.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::symlink;
use std::path::Path;

/// Every release recognizes the placeholder by these exact words.
const TEXT: &str = "This file only tells start scripts that a member of Quorate has data in this folder. It holds no data, \
                    and a copy of it is no backup: use `etcdctl snapshot save`.\n";
/// The link leads through a second one of this name, from which `ls -l` tells the operator why the copy has failed.
const NOTICE: &str = "holds-no-data.use-etcdctl-snapshot-save";
/// The loopback interface has no speed, so a read fails. The file is not empty, and even root cannot open it for writing.
const UNREADABLE: &str = "/sys/class/net/lo/speed";

/// Returns whether the path is a placeholder of either kind, or a copy of one.
pub(crate) fn is_at(path: &Path) -> bool {
    let is_as_long = || path.metadata().is_ok_and(|file| file.len() == TEXT.len() as u64);
    is_link(path) || is_as_long() && fs::read(path).is_ok_and(|content| content == TEXT.as_bytes())
}

pub(crate) fn is_link(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target == Path::new(NOTICE))
}

/// Puts the text at the path, atomically and durably. `temporary` is a name on the same file system.
pub(crate) fn write_text(path: &Path, temporary: &Path) -> io::Result<()> {
    replace(path, temporary, || {
        let mut file = File::create(temporary)?;
        file.write_all(TEXT.as_bytes()).and_then(|()| file.sync_all())
    })
}

/// Puts the link at the path, atomically and durably. It fails on a system where the link would not serve its purpose.
pub(crate) fn write_link(path: &Path, temporary: &Path) -> io::Result<()> {
    if !Path::new(UNREADABLE).is_file() || fs::read(UNREADABLE).is_ok() {
        return Err(io::Error::other(format!("{UNREADABLE} is missing or readable")));
    }

    let notice = path.with_file_name(NOTICE);
    if !fs::read_link(&notice).is_ok_and(|target| target == Path::new(UNREADABLE)) {
        remove_if_present(&notice)?;
        symlink(UNREADABLE, &notice)?;
    }
    replace(path, temporary, || symlink(NOTICE, temporary))
}

/// Removes the second link, after something else has taken the placeholder's path.
pub(crate) fn remove_notice(path: &Path) -> io::Result<()> {
    remove_if_present(&path.with_file_name(NOTICE))
}

fn replace(path: &Path, temporary: &Path, create: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    remove_if_present(temporary)?;
    create()?;
    fs::rename(temporary, path)?;
    File::open(path.parent().expect("it lies in the member's directory"))?.sync_all()
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
