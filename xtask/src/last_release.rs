//! Builds earlier releases from the repository's history, for the tests of upgrades and to compare costs.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};

use crate::run::{cargo, required, root, target_dir};

/// The commit of each release, and the variable that names its program to the tests. 0.2.0 is the last one without feature levels.
pub(crate) const RELEASES: [(&str, &str); 2] = [("286ceb7", "UPGRADE_FROM"), ("d8c1ea1", "LAST_RELEASE")];

/// The workspace cannot reuse these crates, because it has other versions or features of them. Optimising them would take minutes.
const UNOPTIMISED: &str = "quorate-store quorate-node crypto-bigint ecdsa elliptic-curve h2 hyper hyper-util nix object_store p256 p384 \
                           p521 primeorder rcgen reqwest rustls tonic tower-http tracing-subscriber x509-parser";

/// The server of a release, under etcd's name.
pub(crate) fn program(commit: &str) -> PathBuf {
    target_dir().join("last-release").join(commit).join("etcd")
}

/// Whether this checkout has the history.
pub(crate) fn is_there() -> bool {
    RELEASES.iter().all(|(commit, _)| {
        let mut asked = Command::new("git");
        asked.args(["cat-file", "-e", &format!("{commit}^{{commit}}")]).current_dir(root()).stderr(Stdio::null());
        asked.status().is_ok_and(|status| status.success())
    })
}

/// Builds each release once. They share the compiled dependencies with the workspace, whose own programs must be linked again afterwards.
pub(crate) fn build() -> Result<()> {
    RELEASES.iter().try_for_each(|(commit, _)| build_one(commit))
}

/// Builds the last release as it was shipped, unless that is done, and returns its program.
pub(crate) fn build_optimised() -> Result<PathBuf> {
    let [.., (commit, _)] = RELEASES;
    let target = program(commit).with_file_name("optimised");
    let built = target.join("release/quorate");
    if !built.exists() {
        let source = unpack(commit)?;
        required(cargo().args(["build", "--release", "--locked"]).current_dir(source).env("CARGO_TARGET_DIR", target))?;
    }
    Ok(built)
}

/// Returns a folder with the source of a release.
fn unpack(commit: &str) -> Result<PathBuf> {
    eprintln!("building the release {commit}");
    let source = program(commit).with_file_name("source");
    std::fs::create_dir_all(&source).with_context(|| format!("creating {}", source.display()))?;
    let unpack = format!("git archive {commit} | tar -x -C \"$0\"");
    required(Command::new("sh").args(["-c", &unpack]).arg(&source).current_dir(root()))?;
    Ok(source)
}

fn build_one(commit: &str) -> Result<()> {
    let program = program(commit);
    if program.exists() {
        return Ok(());
    }

    let source = unpack(commit)?;

    // With an example among the targets, the dependencies get the same features as for the workspace's tests.
    let mut build = cargo();
    build.args(["build", "--quiet", "--locked", "--workspace", "--bin", "quorate", "--example", "golden"]);
    // Another profile also keeps its crates apart from the workspace's, should the versions be equal.
    build.args(["--config", "profile.dev.debug=false"]);
    // The dependencies are shared only if they have the settings of today's workspace.
    for check in ["debug-assertions", "overflow-checks"] {
        build.args(["--config", &format!("profile.dev.package.\"*\".{check}=false")]);
    }
    for package in UNOPTIMISED.split_whitespace() {
        build.args(["--config", &format!("profile.dev.package.{package}.opt-level=0")]);
    }
    required(build.current_dir(&source).env("CARGO_TARGET_DIR", target_dir()).env("CARGO_INCREMENTAL", "0"))?;

    let built = target_dir().join("debug/quorate");
    std::fs::copy(&built, &program).with_context(|| format!("copying {}", built.display()))?;
    std::fs::remove_dir_all(&source).with_context(|| format!("removing {}", source.display()))
}
