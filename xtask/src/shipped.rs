//! Provides the files that a release publishes, and their program, for the release check.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::run::{builder, required, root, target_dir};

/// The variable that names a directory with the files of `packaging/release`. Without it, the release check builds them.
pub(crate) const PACKAGES: &str = "QUORATE_PACKAGES";

fn given() -> Option<PathBuf> {
    std::path::absolute(std::env::var_os(PACKAGES)?).ok()
}

/// Returns the directory with the files.
pub(crate) fn packages() -> PathBuf {
    given().unwrap_or_else(|| root().join("target/packages"))
}

/// Returns the program that [`provide`] takes out of the Debian package.
pub(crate) fn program() -> PathBuf {
    unpacked().join("usr/bin/quorate")
}

fn unpacked() -> PathBuf {
    target_dir().join("shipped")
}

/// Builds the files unless they were given, and unpacks their program.
pub(crate) fn provide() -> Result<()> {
    if given().is_none() {
        required(&mut builder(root().join("packaging/release")))?;
    }

    let unpack = r#"rm -rf "$1" && dpkg-deb --extract "$0"/quorate_*_amd64.deb "$1""#;
    required(Command::new("sh").args(["-c", unpack]).arg(packages()).arg(unpacked()))
}

/// Builds only the program for this machine, and returns it.
pub(crate) fn build_program() -> Result<PathBuf> {
    required(&mut builder(root().join("packaging/build-program")))?;
    Ok(root().join("target/pgo/quorate"))
}
