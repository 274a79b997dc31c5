//! `cargo xtask ci-lints`: formatters, linters, type checks, the documentation, licenses and `tidy`.

use std::process::Command;

use anyhow::Result;

use crate::generate;
use crate::go::QUICK_COMPILATION;
use crate::run::{Total, cargo, check, root};
use crate::rust_clients::{build_protoc, recipes_of_rust, rust_client};
use crate::tidy::problems;
use crate::tools::LeftOut;

/// The workspace of the coverage-guided targets. It needs a C++ compiler, and is only held to rustfmt.
const FUZZ: &str = "fuzz/.targets/Cargo.toml";

/// The shell scripts that shellcheck reads.
const SCRIPTS: &str = "packaging/build packaging/check packaging/release packaging/debian/quorate.post* packaging/debian/quorate.prerm crates/utl/src/setup/*.sh deploy/*/*.sh examples/curl/*.sh tests/go/stories/*.sh .ci/run lint/run";

/// The modules of our own Go code.
const GO_MODULES: &str = "tests/go tests/kubernetes examples/go";

const CLIPPY: [&str; 5] = ["--quiet", "--all-targets", "--", "-D", "warnings"];
const DOC: [&str; 5] = ["--quiet", "--locked", "--no-deps", "--document-private-items", "--keep-going"];
const STRICT_DOC: [(&str, &str); 1] = [("RUSTDOCFLAGS", "-D warnings")];

/// Runs every check, also after one has failed.
pub(crate) fn lints() -> Result<Total> {
    let mut left_out = LeftOut::default();
    // Most checks keep only one processor busy.
    let total = std::thread::scope(|scope| {
        let workspace = scope.spawn(workspace);
        let rest = formats()?.and(clients()?).and(others(&mut left_out)?).and(tidy()?);
        anyhow::Ok(rest.and(workspace.join().expect("running a check does not panic")?))
    })?;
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
        .and(check("doc", cargo().args(["doc", "--workspace"]).args(DOC).envs(STRICT_DOC))?))
}

fn clients() -> Result<Total> {
    build_protoc()?;
    Ok(check("clippy of the rust client", rust_client("clippy").args(CLIPPY))?
        .and(check("clippy of the recipes", recipes_of_rust("clippy").arg("--locked").args(CLIPPY))?)
        .and(check("doc of the recipes", recipes_of_rust("doc").args(DOC).envs(STRICT_DOC))?))
}

fn others(left_out: &mut LeftOut) -> Result<Total> {
    let checks = [
        (
            "go vet",
            format!(
                "for module in {GO_MODULES}; do go -C $module vet '{QUICK_COMPILATION}' -composites=false ./... || exit; done"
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
