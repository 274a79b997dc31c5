//! Builds earlier releases from the repository's history, for the tests of upgrades and to compare costs.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::cache;
use crate::run::{cargo, is_release_check, plain_cargo, required, root};
use crate::test_bin::{copy, test_bin};

/// A release that was published.
pub(crate) struct Release {
    version: &'static str,
    pub(crate) commit: &'static str,
    /// The variable that names its program to the tests.
    pub(crate) variable: &'static str,
}

/// The newest comes first. 0.2.0 is the last one without feature levels.
const RELEASES: [Release; 6] = [
    Release { version: "0.7.0", commit: "0992b926", variable: "LAST_RELEASE" },
    Release { version: "0.6.0", commit: "4e0d9b06", variable: "RELEASE_0_6" },
    Release { version: "0.5.0", commit: "e899579", variable: "RELEASE_0_5" },
    Release { version: "0.4.0", commit: "ff33791", variable: "RELEASE_0_4" },
    Release { version: "0.3.0", commit: "d8c1ea1", variable: "RELEASE_0_3" },
    Release { version: "0.2.0", commit: "286ceb7", variable: "RELEASE_0_2" },
];

/// A profile that compiles fast, and that needs nothing of the release's own profiles.
const UNOPTIMISED: &str = r#"
[profile.unoptimised]
inherits = "release"
opt-level = 0
lto = "off"
codegen-units = 2
debug = false

[profile.unoptimised.package]
blake3.opt-level = 1
blowfish.opt-level = 1
crc32c.opt-level = 1
libmimalloc-sys.opt-level = 1
ring.opt-level = 1
"#;

/// Returns the releases from which this run upgrades.
pub(crate) fn tested() -> &'static [Release] {
    if is_release_check() { &RELEASES } else { &RELEASES[..1] }
}

/// Returns whether this checkout has the history.
pub(crate) fn is_there() -> bool {
    tested().iter().all(|release| {
        let mut asked = Command::new("git");
        asked.args(["cat-file", "-e", &format!("{}^{{commit}}", release.commit)]);
        asked.current_dir(root()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
    })
}

/// Provides the programs of the tested releases.
pub(crate) fn build() -> Result<()> {
    for release in tested() {
        // The last release has nearly our dependencies, which `cargo xtask test` has compiled with the profile `dev`.
        let profile = if release.commit == RELEASES[0].commit { "dev" } else { "unoptimised" };
        copy(&release.cached(profile)?, &release.program())?;
    }
    Ok(())
}

/// Returns the last release's program, built with the profile of the packages.
pub(crate) fn build_optimised() -> Result<PathBuf> {
    RELEASES[0].cached("dist")
}

impl Release {
    /// Returns where the tests find the server. It has etcd's name, so that it behaves like etcd.
    pub(crate) fn program(&self) -> PathBuf {
        test_bin().join(self.version).join("etcd")
    }

    fn cached(&self, profile: &str) -> Result<PathBuf> {
        let name = format!("quorate-{}-{profile}", self.version);
        Ok(cache::for_version(&name, self.commit, |entry| self.compile(profile, entry))?.join("quorate"))
    }

    fn compile(&self, profile: &str, entry: &Path) -> Result<()> {
        let source = entry.join("source");
        std::fs::create_dir(&source).with_context(|| format!("creating {}", source.display()))?;
        let unpack = format!("git archive {} | tar -x -C \"$0\"", self.commit);
        required(Command::new("sh").args(["-c", &unpack]).arg(&source).current_dir(root()))?;

        std::fs::write(source.join("profile.toml"), UNOPTIMISED).context("writing the profile")?;
        let (mut build, directory) = if profile == "dev" { (cargo(), "debug") } else { (plain_cargo(), profile) };
        build.args(["build", "--quiet", "--locked", "--config=profile.toml", "--bin=quorate", "--profile", profile]);
        required(build.current_dir(&source).env("CARGO_TARGET_DIR", source.join("target")))?;

        let built = source.join("target").join(directory).join("quorate");
        std::fs::rename(&built, entry.join("quorate")).with_context(|| format!("moving {}", built.display()))?;
        std::fs::remove_dir_all(&source).with_context(|| format!("removing {}", source.display()))
    }
}
