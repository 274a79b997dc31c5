//! Builds the test programs of the workspace's crates, and hands them out as suites.
//!
//! `cargo test` would run them one after the other. As suites they run side by side, and each reports its own time.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::run::{Suite, cargo, is_release_check, required, root, target_dir, timed};
use crate::shipped;

/// The crates whose code runs in the simulator.
const SIMULATED: [&str; 3] = ["store", "consensus", "backup"];

/// Returns whether a name is that of a crate in the workspace.
pub(crate) fn exists(name: &str) -> bool {
    name != "client" && root().join("crates").join(name).join("Cargo.toml").exists()
}

/// The profile of the program that the suites drive, and of the simulator's long runs. It is optimized, and has every assertion.
pub(crate) const CHECKED: &str = "checked";

/// Returns the program that the suites drive.
pub(crate) fn program() -> PathBuf {
    if is_release_check() { shipped::program() } else { target_dir().join(CHECKED).join("quorate") }
}

/// Builds that program.
pub(crate) fn build_program() -> Result<()> {
    timed("build the program", || match is_release_check() {
        true => shipped::provide(),
        false => required(cargo().args(["build", "--locked", "--profile", CHECKED])),
    })
}

/// Returns `cargo SUBCOMMAND` for the optimized simulator.
fn optimized(subcommand: &str) -> Command {
    // Another choice of packages would switch on other features of the dependencies, and compile them again.
    let mut command = cargo();
    command.args([subcommand, "--quiet", "--locked", "--workspace", "--profile", CHECKED]);
    command
}

/// Returns the suite with the simulator's seeds that [`all`] leaves out.
pub(crate) fn many_seeds() -> Suite {
    let mut command = optimized("test");
    command.args(["--features=quorate-sim/many-seeds", "--test=seeds"]);
    ("sim/seeds".to_owned(), command)
}

/// Builds the simulator's own program, and returns it.
pub(crate) fn build_simulator() -> Result<PathBuf> {
    required(optimized("build").arg("--example=sim"))?;
    Ok(target_dir().join(CHECKED).join("examples/sim"))
}

/// Builds and returns the tests that `cargo test --workspace` runs.
pub(crate) fn all() -> Result<Vec<Suite>> {
    build(cargo().args(["test", "--no-run", "--workspace"]))
}

/// Builds and returns the tests of one crate. If the simulator runs the crate's code, its quick seeds are among them.
pub(crate) fn one(name: &str) -> Result<Vec<Suite>> {
    let mut command = cargo();
    // With the program among the packages, the dependencies keep their features, and are not compiled again.
    command.args(["test", "--no-run", "--lib", "--package=quorate", "--package", &format!("quorate-{name}")]);
    if SIMULATED.contains(&name) {
        command.args(["--package", "quorate-sim"]);
    } else if name == "sim" {
        command.arg("--features=quorate-sim/many-seeds").args(["--profile", CHECKED]);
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

    let mut name = if directory == root() { "quorate".into() } else { directory.file_name()?.display().to_string() };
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
