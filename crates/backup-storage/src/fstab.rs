//! Tells a bare mount point from a new directory, as far as `/etc/fstab` does. Nothing in the two directories differs.
//!
//! It is not enough that the kernel lists a mount at the mount point. A service's sandbox binds the bare directory onto itself, and
//! a bind mount may show another bare mount point. So the question is where the directory is stored: in the directory that a listed
//! mount should cover, or elsewhere.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Returns the mount point on which `/etc/fstab` expects a file system, and whose bare directory holds `directory`.
pub(crate) fn missing_mount(directory: &Path) -> Option<PathBuf> {
    let read = |path| fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let (table, resolved) = (read("/etc/fstab").ok()?, directory.canonicalize().ok()?);
    let mounts = Mounts(read("/proc/self/mountinfo").unwrap_or_default());

    let is_missing = |line: &Line| {
        // The table may name a mount point through a symbolic link. Other file systems are left alone, because they may hang.
        let may_resolve = directory.starts_with(&line.point) || mounts.is_on_root_device(&line.point);
        let point = may_resolve.then(|| line.point.canonicalize().ok()).flatten().unwrap_or_else(|| line.point.clone());

        // A subvolume of Btrfs may be mounted at its own path. Only its device then tells it from a bare directory.
        let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
        let shares_device = || point.parent().and_then(device).is_none_or(|above| Some(above) == device(&resolved));
        (line.is_automatic || point == resolved) && mounts.is_in_bare(&resolved, &point) && shares_device()
    };
    lines(&table).find(is_missing).map(|line| line.point)
}

/// A line of `/etc/fstab` that puts other storage on a directory.
struct Line {
    point: PathBuf,
    /// A drive that is mounted only by hand, often on `/mnt`, says nothing about the directories below its mount point.
    is_automatic: bool,
}

fn lines(table: &str) -> impl Iterator<Item = Line> {
    table.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        let (source, point) = (fields.next()?, unescape(fields.next()?));
        let (kind, options) = (fields.next().unwrap_or_default(), fields.next().unwrap_or_default());
        let has = |names: &[&str]| {
            options.split(',').any(|option| names.contains(&option.split_once('=').map_or(option, |(name, _)| name)))
        };

        // A directory is bound onto itself only to change its options.
        let is_same_storage = has(&["bind", "rbind"]) && unescape(source).starts_with(&point);
        let is_mount = !source.starts_with('#') && point.is_absolute() && !matches!(kind, "swap" | "ignore");
        let is_automatic = !has(&["noauto"])
            || has(&["x-systemd.automount", "x-systemd.wanted-by", "x-systemd.required-by"])
            || options.split(',').any(|option| option == "comment=systemd.automount");
        (is_mount && !is_same_storage).then_some(Line { point, is_automatic })
    })
}

/// The text of `/proc/self/mountinfo`, which proc_pid_mountinfo(5) describes.
struct Mounts(String);

impl Mounts {
    /// Returns the device that stores a path without symbolic links, and the path within that device.
    fn locate(&self, path: &Path) -> (&str, PathBuf) {
        let holders = self.0.lines().filter_map(|line| {
            let mut fields = line.split(' ').skip(2);
            let (device, root, point) = (fields.next()?, unescape(fields.next()?), unescape(fields.next()?));
            Some((point.components().count(), (device, root.join(path.strip_prefix(&point).ok()?))))
        });
        // The last of several mounts on one directory is the visible one. Inside a chroot, the root may have no line.
        holders.max_by_key(|(depth, _)| *depth).map_or_else(|| ("", path.to_owned()), |(_, location)| location)
    }

    fn is_on_root_device(&self, path: &Path) -> bool {
        self.locate(path).0 == self.locate(Path::new("/")).0
    }

    /// Returns whether `directory` is stored in the directory that a mount on `point` covers.
    fn is_in_bare(&self, directory: &Path, point: &Path) -> bool {
        point.parent().zip(point.file_name()).is_some_and(|(parent, name)| {
            let ((device, path), (parent_device, parent_path)) = (self.locate(directory), self.locate(parent));
            device == parent_device && path.starts_with(parent_path.join(name))
        })
    }
}

/// Both tables may write any byte in octal, as `\040`.
fn unescape(field: &str) -> PathBuf {
    let mut parts = field.split('\\');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        match part.split_at_checked(3).and_then(|(digits, rest)| Some((u8::from_str_radix(digits, 8).ok()?, rest))) {
            Some((byte, rest)) => bytes.extend([byte].into_iter().chain(rest.bytes())),
            None => bytes.extend("\\".bytes().chain(part.bytes())),
        }
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_that_mount_other_storage_count() {
        let table = "#nas:/old /mnt/old nfs defaults\n\nUUID=1 none swap sw\n/swapfile /swap swap sw\n/srv /srv/ none bind,nosuid\n\
                     /srv /mnt/bound none rw,bind\nnas:/b\t/mnt/backup/ nfs nofail 0 0\n  /dev/sdb /mnt/two\\040words ext4\n\
                     /dev/sr0 /mnt auto noauto\nnas:/c /mnt/late nfs noauto,x-systemd.automount\n\
                     nas:/d /mnt/\\050\\303\\244\\051\\9 nfs noauto,comment=systemd.automount\n";
        let expected = [
            ("/mnt/bound", true),
            ("/mnt/backup", true),
            ("/mnt/two words", true),
            ("/mnt", false),
            ("/mnt/late", true),
            ("/mnt/(ä)\\9", true),
        ];
        assert_eq!(
            Vec::from_iter(lines(table).map(|line| (line.point, line.is_automatic))),
            expected.map(|(point, is_automatic)| (PathBuf::from(point), is_automatic))
        );
    }

    #[test]
    fn a_directory_is_bare_wherever_it_is_shown() {
        for (mounted, point, is_bare) in [
            ("", "/mnt/backup", true),
            ("", "/mnt", true),
            ("", "/mnt/back", false),
            ("", "/", false),
            // A sandbox, a bind mount, and a bind mount inside a sandbox.
            ("2 1 8:1 /mnt/backup /mnt/backup rw", "/mnt/backup", true),
            ("2 1 8:1 /srv /mnt/backup rw", "/mnt/backup", false),
            ("2 1 8:1 /mnt/backup /mnt/backup rw\n3 2 8:1 /srv /mnt/backup rw", "/mnt/backup", false),
            // The source was bound before its own mount came.
            ("2 1 8:1 /nas /mnt/backup rw\n3 1 0:50 / /nas rw", "/nas", true),
            // A container has the table of its host, and a volume.
            ("2 1 8:2 /mnt/backup /mnt/backup rw", "/mnt", false),
        ] {
            let mounts = Mounts(format!("1 0 8:1 / / rw\n{mounted}"));
            assert_eq!(mounts.is_in_bare(Path::new("/mnt/backup"), Path::new(point)), is_bare, "{point}: {mounted}");
        }
    }
}
