//! Files that are mounted by themselves, as by `docker run -v FILE:FILE`. No rename can replace such a file.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The paths of all mounts, as `/proc` spells them.
pub(super) struct Mounts(BTreeSet<Vec<u8>>);

impl Mounts {
    pub(super) fn read() -> Self {
        let table = fs::read("/proc/self/mountinfo").unwrap_or_default();
        let paths = table.split(|&byte| byte == b'\n').filter_map(|line| line.split(|&byte| byte == b' ').nth(4));
        Self(paths.map(<[u8]>::to_vec).collect())
    }

    /// Returns whether a regular file is mounted at an absolute path without symbolic links.
    pub(super) fn has_file(&self, path: &Path) -> bool {
        let spelled = path.as_os_str().as_bytes().iter().flat_map(|&byte| match byte {
            b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
            _ => vec![byte],
        });
        self.0.contains(&spelled.collect::<Vec<u8>>()) && path.is_file()
    }
}
