//! Runs cargo in the two workspaces that stand on the published Rust client.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::run::{kept_builds, plain_cargo, required, target_dir};
use crate::test_bin::test_bin;

/// The workspace that drives the published Rust client, apart from the product's, as a user's program is.
const RUST_CLIENT: &str = "tests/rust/Cargo.toml";

/// The library for applications, a workspace of its own too, with the recipes' tests.
const RECIPES: &str = "crates/client/Cargo.toml";

/// Builds the `protoc` that the published client needs to compile.
pub(crate) fn build_protoc() -> Result<()> {
    required(rust_client("build").args(["--quiet", "--package", "protoc", "--example", "protoc"]))
}

/// Returns the program that [`build_protoc`] builds.
fn protoc() -> PathBuf {
    target().join("debug/examples/protoc")
}

fn target() -> PathBuf {
    target_dir().join("rust-client")
}

pub(crate) fn rust_client(subcommand: &str) -> Command {
    with_published_client(RUST_CLIENT, subcommand)
}

pub(crate) fn recipes_of_rust(subcommand: &str) -> Command {
    with_published_client(RECIPES, subcommand)
}

/// Returns [`kept_builds`] for both workspaces. They have their own, so that their tests need not wait for a build of the product.
pub(crate) fn kept_client_builds() -> Option<(&'static str, PathBuf)> {
    kept_builds("rust-client")
}

/// cargo in a workspace that stands on the published client.
fn with_published_client(manifest: &str, subcommand: &str) -> Command {
    let mut command = plain_cargo();
    command.args([subcommand, "--manifest-path", manifest]).envs(kept_client_builds());
    // The published client compiles .proto files when it is built. Our protoc does that, so the machine needs none.
    command.env("PROTOC", protoc()).env("CARGO_TARGET_DIR", target());
    command.envs([
        ("QUORATE_BIN", test_bin().join("etcd")),
        ("QUORATE", test_bin().join("quorate")),
        ("PEER_BIN", test_bin().join("etcd-peer")),
        ("PEER_CTL", test_bin().join("etcdctl-peer")),
    ]);
    command
}
