//! `cargo xtask ci-lints`: formatters, linters, type checks, the documentation, licenses and `tidy`.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::generate;
use crate::go::QUICK_COMPILATION;
use crate::run::{Suite, Total, cargo, check, is_release_check, root};
use crate::rust_clients::{build_protoc, recipes_of_rust, rust_client};
use crate::tidy::problems;
use crate::tools::LeftOut;

/// The workspace of the coverage-guided targets. It needs a C++ compiler, and is only held to rustfmt.
const FUZZ: &str = "fuzz/.targets/Cargo.toml";

/// The shell scripts that shellcheck reads.
const SCRIPTS: &str = "packaging/build* packaging/check* packaging/install-tools packaging/release packaging/train packaging/debian/apt-hook packaging/debian/quorate.post* packaging/debian/quorate.prerm crates/cli-deploy/src/*/*.sh deploy/*/*.sh examples/curl/*.sh tests/go/stories/*.sh tests/go/stories/machine/* tests/go/kubelet/node/* tests/go/kubelet/workstation/* .ci/run lint/run";

/// The modules of our own Go code. Vetting the last one compiles Kubernetes, as its tests do, which only the release check runs.
const GO_MODULES: [&str; 3] = ["tests/go", "examples/go", "tests/kubernetes"];

const CLIPPY: [&str; 5] = ["--quiet", "--all-targets", "--", "-D", "warnings"];
const DOC: [&str; 5] = ["--quiet", "--locked", "--no-deps", "--document-private-items", "--keep-going"];
const STRICT_DOC: [(&str, &str); 1] = [("RUSTDOCFLAGS", "-D warnings")];

/// Returns `cargo xtask ci-lints`, to run beside the tests.
pub(crate) fn as_suite() -> Vec<Suite> {
    let mut lints = cargo();
    lints.args(["xtask", "ci-lints"]);
    vec![("lints".to_owned(), lints)]
}

/// Runs every check, also after one has failed.
pub(crate) fn lints() -> Result<Total> {
    let mut left_out = LeftOut::default();
    // Most checks keep only one processor busy.
    let total = std::thread::scope(|scope| {
        let workspace = scope.spawn(workspace);
        let rest = formats()?.and(clients()?).and(others(&mut left_out)?).and(tidy()?);
        anyhow::Ok(rest.and(workspace.join().expect("running a check does not panic")?))
    })?;
    let total = if is_release_check() { total.and(documentation()?) } else { total };
    left_out.tell();
    Ok(Total { left_out: left_out.count(), ..total })
}

fn formats() -> Result<Total> {
    // gofmt shows what it would change, and succeeds.
    let gofmt = "gofmt -d tests examples; test -z \"$(gofmt -l tests examples)\"";
    Ok(check("fmt", cargo().args(["fmt", "--all", "--check"]))?
        .and(check("fmt of the rust client", rust_client("fmt").args(["--all", "--check"]))?)
        .and(check("fmt of the recipes", recipes_of_rust("fmt").arg("--check"))?)
        .and(check("fmt of the fuzz targets", cargo().args(["fmt", "--manifest-path", FUZZ, "--check"]))?)
        .and(check("gofmt", &mut shell(gofmt))?))
}

fn workspace() -> Result<Total> {
    Ok(check("clippy", cargo().args(["clippy", "--locked", "--workspace", "--all-features"]).args(CLIPPY))?
        .and(generate::check_is_current()?)
        .and(features_are_shared()?))
}

fn documentation() -> Result<Total> {
    Ok(check("doc", cargo().args(["doc", "--workspace"]).args(DOC).envs(STRICT_DOC))?
        .and(check("doc of the recipes", recipes_of_rust("doc").args(DOC).envs(STRICT_DOC))?)
        .and(check(
            "package of the recipes",
            recipes_of_rust("package").args(["--locked", "--allow-dirty", "--quiet"]),
        )?))
}

/// Checks that the tests switch on no feature in a crate of the program, which they would then compile again.
fn features_are_shared() -> Result<Total> {
    let crates_with_features = |selection: &str| -> Result<BTreeSet<String>> {
        let output = cargo().args(["tree", "--locked", "--prefix=none", "--format={p} [{f}]", selection]).output()?;
        ensure!(output.status.success(), "cargo tree failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).lines().map(|line| line.replace(" (*)", "")).collect())
    };
    let (program, tests) = (crates_with_features("--edges=no-dev")?, crates_with_features("--workspace")?);

    let describe = |name| format!("the tests add a feature to {name}; enable it for the program too");
    let failures: Vec<String> = program.difference(&tests).map(describe).collect();
    let total = Total::of_check(failures.is_empty());
    Ok(Total { failures, ..total })
}

fn clients() -> Result<Total> {
    build_protoc()?;
    Ok(check("clippy of the rust client", rust_client("clippy").args(CLIPPY))?
        .and(check("clippy of the recipes", recipes_of_rust("clippy").arg("--locked").args(CLIPPY))?))
}

fn others(left_out: &mut LeftOut) -> Result<Total> {
    let modules = GO_MODULES[..if is_release_check() { 3 } else { 2 }].join(" ");
    let checks = [
        (
            "go vet",
            format!(
                "for module in {modules}; do go -C $module vet '{QUICK_COMPILATION}' -composites=false ./... || exit; done"
            ),
        ),
        ("scripts of shells", format!("shellcheck {SCRIPTS}")),
        ("JavaScript and Python", "lint/run".to_owned()),
        ("workflows", "actionlint".to_owned()),
        // Advisories need the network, and change without a commit. The workflow checks them.
        ("dependencies", "cargo deny --locked check bans licenses sources".to_owned()),
    ];

    let mut total = Total::default();
    for (name, line) in checks {
        if left_out.allows(name) {
            total = total.and(check(name, &mut shell(&line))?);
        }
    }
    Ok(total)
}

fn shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]).current_dir(root());
    command
}

/// `cargo xtask tidy`
pub(crate) fn tidy() -> Result<Total> {
    let problems = problems(&root())?;
    for problem in &problems {
        println!("{problem}");
    }
    println!("{} tidy: {} problems", if problems.is_empty() { "ok  " } else { "FAIL" }, problems.len());
    Ok(Total::of_check(problems.is_empty()))
}
