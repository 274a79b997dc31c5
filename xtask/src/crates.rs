//! Builds the test programs of the workspace's crates, and hands them out as suites.
//!
//! `cargo test` would run them one after the other. As suites they run side by side, and each reports its own time.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::run::{Suite, at_low_priority, cargo, is_release_check, required, root, target_dir, timed};

/// The crates whose code runs in the simulator.
const SIMULATED: [&str; 3] = ["store", "node", "backup"];

/// Returns whether a name is that of a crate in the workspace.
pub(crate) fn exists(name: &str) -> bool {
    name != "client" && root().join("crates").join(name).join("Cargo.toml").exists()
}

/// Returns the program that the tests with real processes drive.
pub(crate) fn program() -> PathBuf {
    target_dir().join(if is_release_check() { "release/quorate" } else { "debug/quorate" })
}

/// Builds that program and the runner of the golden cases, but no test of a crate.
pub(crate) fn build_program() -> Result<()> {
    timed("build the program", || {
        // With an example among the targets, the dependencies get the same features as for the tests, and are compiled once.
        required(cargo().args(["build", "--locked", "--workspace", "--bin=quorate", "--example=golden"]))?;
        if is_release_check() { build_release().map(drop) } else { Ok(()) }
    })
}

/// Builds the program as `packaging/build` does, and returns it.
pub(crate) fn build_release() -> Result<PathBuf> {
    required(cargo().args(["build", "--release", "--locked"]))?;
    Ok(target_dir().join("release/quorate"))
}

/// Builds every program of the workspace, and returns the tests.
pub(crate) fn all() -> Result<Vec<Suite>> {
    build(&mut build_all())
}

/// Does the same with the processor time that others leave.
pub(crate) fn all_at_low_priority() -> Result<Vec<Suite>> {
    build(&mut at_low_priority(&build_all()))
}

fn build_all() -> Command {
    // Other choices of packages or targets would switch on other features of the dependencies, and compile them again.
    let mut command = cargo();
    command.args(["build", "--workspace", "--bins", "--tests", "--examples"]);
    command
}

/// Builds and returns the tests of one crate. If the simulator runs the crate's code, its quick seeds are among them.
pub(crate) fn one(name: &str) -> Result<Vec<Suite>> {
    let mut command = cargo();
    command.args(["test", "--no-run", "--lib", "--package", &format!("quorate-{name}")]);
    if SIMULATED.contains(&name) {
        command.args(["--package", "quorate-sim"]);
    }

    // `--tests` would also build the simulator's long tests, so the crate's own are named one by one.
    for entry in std::fs::read_dir(root().join("crates").join(name).join("tests")).into_iter().flatten() {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "rs") || path.join("main.rs").exists() {
            command.arg("--test").args(path.file_stem());
        }
    }
    build(&mut command)
}

fn build(command: &mut Command) -> Result<Vec<Suite>> {
    command.args(["--locked", "--message-format=json-render-diagnostics"]).stderr(Stdio::inherit());
    let output = timed("build the tests of crates", || command.output().context("cannot run cargo"))?;
    ensure!(output.status.success(), "{command:?} failed");

    let mut suites: Vec<Suite> = String::from_utf8_lossy(&output.stdout).lines().filter_map(suite_of).collect();
    suites.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(suites)
}

/// Returns the test program that one of cargo's messages announces. Its name is the crate's, or `crate/file` for a file in `tests`.
fn suite_of(message: &str) -> Option<Suite> {
    let artifact: Value = serde_json::from_str(message).ok()?;
    let program = artifact["executable"].as_str().filter(|_| artifact["profile"]["test"] == true)?;
    let directory = Path::new(artifact["manifest_path"].as_str()?).parent()?;

    let mut name = directory.file_name()?.to_string_lossy().into_owned();
    if artifact["target"]["kind"][0] == "test" {
        name = format!("{name}/{}", artifact["target"]["name"].as_str()?);
    }

    let mut command = Command::new(program);
    command.current_dir(directory).env("CARGO_MANIFEST_DIR", directory);
    Some((name, command))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_test_programs_become_suites() {
        let name = |kind: &str, is_test: bool, program: Option<&str>| {
            let message = serde_json::json!({
                "manifest_path": "/q/crates/sim/Cargo.toml",
                "target": {"kind": [kind], "name": "seeds"},
                "profile": {"test": is_test},
                "executable": program,
            });
            suite_of(&message.to_string()).map(|(name, _)| name)
        };
        assert_eq!(name("lib", true, Some("/p")).as_deref(), Some("sim"));
        assert_eq!(name("test", true, Some("/p")).as_deref(), Some("sim/seeds"));
        assert_eq!(name("example", false, Some("/p")), None);
        assert_eq!(name("lib", false, None), None);
    }
}
