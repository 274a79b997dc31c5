//! Tells a bare mount point from a new directory, as far as `/etc/fstab` does. Nothing in the two directories differs.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Returns the mount point at or above `directory` on which `/etc/fstab` expects a file system that is not mounted.
pub(crate) fn missing_mount(directory: &Path) -> Option<PathBuf> {
    let (table, resolved) = (fs::read("/etc/fstab").ok()?, directory.canonicalize().ok()?);

    // Only the path's own ancestors are examined, because any other mount may hang. The devices are compared because the list of
    // mounts misleads: a service's sandbox binds the bare directory onto itself. A mount further down holds the directory anyway.
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    let is_bare = |point: &Path| device(&point.join("..")) == device(point) && device(point) == device(&resolved);
    // The table may name a mount point through a symbolic link.
    let is_above =
        |point: &Path| point.parent().is_some() && (resolved.starts_with(point) || directory.starts_with(point));
    mount_points(&String::from_utf8_lossy(&table)).find(|point| is_above(point) && is_bare(point))
}

/// Lists the mount points of a table. It leaves out bind mounts, which may have the device of their parent.
fn mount_points(table: &str) -> impl Iterator<Item = PathBuf> {
    table.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        let (source, point, options) = (fields.next()?, fields.next()?, fields.nth(1).unwrap_or_default());
        let is_bind = options.split(',').any(|option| matches!(option, "bind" | "rbind"));
        (!source.starts_with('#') && point.starts_with('/') && !is_bind).then(|| point.replace("\\040", " ").into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_swap_and_bind_mounts_are_no_mount_points() {
        let table = "#nas:/old /mnt/old nfs defaults\n\nUUID=1 none swap sw\n/srv /mnt/bound none rw,bind\n\
                     nas:/b\t/mnt/backup/ nfs nofail 0 0\n  /dev/sdb /mnt/two\\040words ext4\n";
        assert_eq!(Vec::from_iter(mount_points(table)), ["/mnt/backup", "/mnt/two words"].map(PathBuf::from));
    }
}
