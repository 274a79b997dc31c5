//! `cargo xtask performance`: builds the programs for `tests/go/performance`, and runs it.
//!
//! Only that program's tables go to standard output.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::run::{cargo, required, root, target_dir};
use crate::{go, last_release};

/// Passes the arguments on: flags first, then the names of parts.
pub(crate) fn measure(arguments: &[&str]) -> Result<()> {
    let program = build_go("performance", "./performance")?;
    let mut command = Command::new(program);
    command.args(arguments).current_dir(root());

    let mut provide = |variable: &str, build: &dyn Fn() -> Result<PathBuf>| -> Result<()> {
        let path = match std::env::var_os(variable) {
            Some(given) => std::path::absolute(given)?,
            None => build()?,
        };
        command.env(variable, path);
        Ok(())
    };
    provide("QUORATE_BIN", &build_release)?;
    provide("PEER_BIN", &|| build_go("etcd-peer", "./peer/etcd"))?;
    provide("PEER_UTL", &|| build_go("etcdutl-peer", "go.etcd.io/etcd/etcdutl/v3"))?;
    provide("OLD_ETCD", &go::old_etcd)?;
    if arguments.contains(&"costs") {
        provide("LAST_RELEASE", &last_release::build_optimised)?;
    }
    required(&mut command)
}

/// Builds the binary as `packaging/build` does.
fn build_release() -> Result<PathBuf> {
    required(cargo().args(["build", "--release", "--locked"]))?;
    Ok(target_dir().join("release/quorate"))
}

fn build_go(name: &str, package: &str) -> Result<PathBuf> {
    let program = go::test_bin().join(name);
    required(Command::new("go").args(["build", "-o"]).arg(&program).arg(package).current_dir(root().join("tests/go")))?;
    Ok(program)
}
