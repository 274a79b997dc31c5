//! Keeps what depends only on a commit or a lock file outside the checkout, so that a fresh clone need not build it again.
//!
//! A missing entry is built again, so the cache may be deleted between runs.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::run::timed;

/// Returns the directory of the cache. `.ci/run` uses the same one.
fn directory() -> Result<PathBuf> {
    let named = |variable: &str| std::env::var_os(variable).filter(|path| !path.is_empty()).map(PathBuf::from);
    let caches = named("XDG_CACHE_HOME").or_else(|| Some(named("HOME")?.join(".cache")));
    Ok(caches.context("set HOME or XDG_CACHE_HOME for the cache of the tests")?.join("quorate"))
}

/// Returns the directory that `build` has filled for files with the content of `pins`.
pub(crate) fn for_files(
    name: &str,
    pins: impl Iterator<Item = PathBuf>,
    build: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    for pin in pins {
        std::fs::read(&pin).with_context(|| format!("reading {}", pin.display()))?.hash(&mut hasher);
    }
    for_version(name, &format!("{:016x}", hasher.finish()), build)
}

/// Returns the directory that `build` has filled for this version.
pub(crate) fn for_version(name: &str, version: &str, build: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let entry = directory()?.join(format!("{name}-{version}"));
    provide(&entry, |entry| timed(&format!("build {name}"), || build(entry)))?;
    Ok(entry)
}

/// Runs `build` in an empty directory, unless it has succeeded there before. Another run that needs the same entry waits.
fn provide(entry: &Path, build: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let context = || format!("preparing {}", entry.display());
    std::fs::create_dir_all(entry).with_context(context)?;
    let lock = File::create(format!("{}.lock", entry.display())).with_context(context)?;
    lock.lock().with_context(context)?;

    let stamp = entry.join("complete");
    if stamp.exists() {
        return Ok(());
    }

    std::fs::remove_dir_all(entry).and_then(|()| std::fs::create_dir(entry)).with_context(context)?;
    build(entry)?;
    std::fs::write(stamp, "").with_context(context)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_built_until_that_succeeds_and_again_when_it_is_missing() {
        let cache = std::env::temp_dir().join(format!("xtask-cache-{}", std::process::id()));
        let entry = cache.join("program-1");
        let leave = |entry: &Path, name: &str| anyhow::Ok(std::fs::write(entry.join(name), "")?);

        provide(&entry, |entry| leave(entry, "half").and(Err(anyhow::anyhow!("interrupted")))).unwrap_err();
        provide(&entry, |entry| leave(entry, "first")).unwrap();
        provide(&entry, |entry| leave(entry, "second")).unwrap();
        assert_eq!(["half", "first", "second"].map(|name| entry.join(name).exists()), [false, true, false]);

        std::fs::remove_dir_all(&cache).unwrap();
        provide(&entry, |entry| leave(entry, "third")).unwrap();
        assert!(entry.join("third").exists());
        std::fs::remove_dir_all(&cache).unwrap();
    }
}
