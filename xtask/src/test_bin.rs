//! The directory `target/test-bin`, in which the tests find every program.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::run;

/// Where the programs are.
pub(crate) fn test_bin() -> PathBuf {
    run::target_dir().join("test-bin")
}

/// Copies a program out of the cache. A link would not do, because tests also run as users who cannot read the cache.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<()> {
    make_room(to)?;
    std::fs::copy(from, to).map(drop).with_context(|| format!("copying {}", from.display()))
}

pub(crate) fn link(from: &Path, to: &Path) -> Result<()> {
    make_room(to)?;
    symlink(from, to).with_context(|| format!("linking {}", to.display()))
}

/// Creates the directory of a file, and removes an older file there, which may still run.
fn make_room(path: &Path) -> Result<()> {
    let directory = path.parent().expect("a program lies in a directory");
    std::fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
    if std::fs::symlink_metadata(path).is_ok() {
        std::fs::remove_file(path).with_context(|| format!("removing {}", path.display()))?;
    }
    Ok(())
}
