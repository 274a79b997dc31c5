//! Builds the last release from the repository's history, for the tests of upgrades and to compare costs.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::cache;
use crate::run::{cargo, plain_cargo, required, root};
use crate::test_bin::{copy, test_bin};

const VERSION: &str = "0.8.0";
pub(crate) const COMMIT: &str = "a6620c84";
/// The variable that names the release's program to the tests.
pub(crate) const VARIABLE: &str = "LAST_RELEASE";

/// Returns whether this checkout has the history.
pub(crate) fn is_there() -> bool {
    let mut asked = Command::new("git");
    asked.args(["cat-file", "-e", &format!("{COMMIT}^{{commit}}")]);
    asked.current_dir(root()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// Provides the program to the tests. It has nearly our dependencies, which `cargo xtask test` has compiled with the profile `dev`.
pub(crate) fn build() -> Result<()> {
    copy(&cached("dev")?, &program())
}

/// Returns the program, built with the profile of the packages.
pub(crate) fn build_optimised() -> Result<PathBuf> {
    cached("dist")
}

/// Returns where the tests find the server. It has etcd's name, so that it behaves like etcd.
pub(crate) fn program() -> PathBuf {
    test_bin().join(VERSION).join("etcd")
}

fn cached(profile: &str) -> Result<PathBuf> {
    let name = format!("quorate-{VERSION}-{profile}");
    Ok(cache::for_version(&name, COMMIT, |entry| compile(profile, entry))?.join("quorate"))
}

fn compile(profile: &str, entry: &Path) -> Result<()> {
    let source = entry.join("source");
    std::fs::create_dir(&source).with_context(|| format!("creating {}", source.display()))?;
    let unpack = format!("git archive {COMMIT} | tar -x -C \"$0\"");
    required(Command::new("sh").args(["-c", &unpack]).arg(&source).current_dir(root()))?;

    let (mut build, directory) = if profile == "dev" { (cargo(), "debug") } else { (plain_cargo(), profile) };
    build.args(["build", "--quiet", "--locked", "--bin=quorate", "--profile", profile]);
    required(build.current_dir(&source).env("CARGO_TARGET_DIR", source.join("target")))?;

    let built = source.join("target").join(directory).join("quorate");
    std::fs::rename(&built, entry.join("quorate")).with_context(|| format!("moving {}", built.display()))?;
    std::fs::remove_dir_all(&source).with_context(|| format!("removing {}", source.display()))
}
