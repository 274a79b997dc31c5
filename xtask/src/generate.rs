//! `cargo xtask generate`: the code that is made from the .proto files, and the check that the checked-in copy is current.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{Total, cargo, check, required, root, target_dir};

/// Where the generated code is checked in.
pub(crate) const GENERATED: &str = "crates/proto/src/generated";

/// Rewrites the generated code.
pub(crate) fn generate() -> Result<()> {
    generate_into(&root().join(GENERATED))
}

/// Compares the checked-in code with the code that the .proto files give.
pub(crate) fn check_is_current() -> Result<Total> {
    let fresh = target_dir().join("generated");
    std::fs::create_dir_all(&fresh).with_context(|| format!("creating {}", fresh.display()))?;
    generate_into(&fresh)?;

    let mut compare = Command::new("diff");
    compare.args(["--recursive", "--unified", GENERATED]).arg(fresh).current_dir(root());
    check("the output of `cargo xtask generate` is checked in", &mut compare)
}

fn generate_into(directory: &Path) -> Result<()> {
    let mut generator = cargo();
    generator.args(["run", "--quiet", "--locked", "--package=xtask", "--features=generate", "--example=proto"]);
    required(generator.arg("crates/proto/proto").arg(directory))
}
