//! `cargo xtask performance`: builds the programs for `tests/go/performance`, and runs it.
//!
//! Only that program's tables go to standard output.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::run::{required, root};
use crate::test_bin::test_bin;
use crate::{go, releases, shipped};

/// Passes the arguments on: flags first, then the names of parts.
pub(crate) fn measure(arguments: &[&str]) -> Result<()> {
    let program = test_bin().join("performance");
    let mut build = Command::new("go");
    required(build.args(["build", "-o"]).arg(&program).arg("./performance").current_dir(root().join("tests/go")))?;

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
    provide("QUORATE_BIN", &shipped::build_program)?;
    provide("PEER_BIN", &|| peer("etcd-peer"))?;
    provide("PEER_CTL", &|| peer("etcdctl-peer"))?;
    provide("PEER_UTL", &|| peer("etcdutl-peer"))?;
    provide("OLD_ETCD", &go::old_etcd)?;
    if arguments.contains(&"costs") {
        provide("LAST_RELEASE", &releases::build_optimised)?;
    }
    required(&mut command)
}

fn peer(name: &str) -> Result<PathBuf> {
    go::provide_peers()?;
    Ok(test_bin().join(name))
}
