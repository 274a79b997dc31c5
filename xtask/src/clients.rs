//! Prepares and runs the published clients of other languages than Go and Rust: Python, Node, Java.
//!
//! Everything that is fetched or built lands in `target/clients`; the directories under `tests` stay as they are. Each suite
//! is given both servers (QUORATE_BIN, PEER_BIN) and reports its tests in a form that `run` counts.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{Suite, required, root, target_dir};
use crate::rust_clients::kept_client_builds;
use crate::test_bin::test_bin;

/// One file of cases per client, each a process of its own: the clients' generated messages share their names.
const PYTHON_SUITES: [&str; 11] = [
    "etcd3",
    "etcd3gw",
    "aetcd",
    "python_etcd",
    "patroni",
    OLDER_PATRONI,
    "postgres",
    "tooz",
    "deploy",
    "recipes",
    "web_clients",
];

/// The suite whose Patroni is installed apart, and found first.
const OLDER_PATRONI: &str = "older_patroni";

/// The languages.
pub(crate) const LANGUAGES: [&str; 3] = ["python", "node", "java"];

/// Prepares the suites of some languages, one after the other.
pub(crate) fn prepare(languages: &[&str]) -> Result<Vec<Suite>> {
    let mut suites = Vec::new();
    for language in languages {
        match *language {
            "python" => suites.extend(python()?),
            "node" => suites.push(node()?),
            _ => suites.push(java()?),
        }
    }
    Ok(suites)
}

fn python() -> Result<Vec<Suite>> {
    let directory = target_dir().join("clients/python");
    let sources = root().join("tests/python");
    let interpreter = directory.join("bin/python");
    let (pins, older) =
        (["requirements.txt", "requirements-older.txt"].map(|name| sources.join(name)), directory.join("older"));
    prepared(&directory, &pins, || {
        println!("fetching the Python clients");
        required(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&directory))?;
        let install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--require-hashes", "-r"];
        required(Command::new(&interpreter).args(install).arg(&pins[0]))?;
        required(Command::new(&interpreter).args(install).arg(&pins[1]).args(["--no-deps", "--target"]).arg(&older))
    })?;
    let suite = |name: &&str| {
        let mut command = Command::new(&interpreter);
        command.args(["-m", "pytest", &format!("test_{name}.py")]).current_dir(&sources);
        with_servers(&mut command).env("PYTHONDONTWRITEBYTECODE", "1").envs(kept_client_builds());
        command.envs((*name == OLDER_PATRONI).then_some(("PYTHONPATH", &older)));
        (format!("python {name}"), command)
    };
    Ok(PYTHON_SUITES.iter().map(suite).collect())
}

fn node() -> Result<Suite> {
    let directory = target_dir().join("clients/node");
    let sources = root().join("tests/node");
    let pins = ["package.json", "package-lock.json"];
    prepared(&directory, &pins.map(|name| sources.join(name)), || {
        println!("fetching the Node client");
        for name in pins {
            std::fs::copy(sources.join(name), directory.join(name)).with_context(|| format!("copying {name}"))?;
        }
        let install = ["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error"];
        required(Command::new("npm").args(install).current_dir(&directory))
    })?;
    let mut command = Command::new("node");
    command.args(["--test", "--test-reporter=tap", "etcd3.test.js", "node-etcd.test.js"]).current_dir(&sources);
    with_servers(&mut command).env("NODE_PATH", directory.join("node_modules"));
    Ok(("node".to_owned(), command))
}

fn java() -> Result<Suite> {
    let directory = target_dir().join("clients/java");
    let mut command = Command::new("mvn");
    command.args([
        "--batch-mode",
        "--no-transfer-progress",
        "-Dstyle.color=never",
        &format!("-Dbuild.folder={}", directory.display()),
        "test",
    ]);
    let sources = root().join("tests/java");
    with_servers(&mut command).env("TOXIPROXY", toxiproxy(&sources.join("toxiproxy"))?).current_dir(sources);
    Ok(("java jetcd".to_owned(), command))
}

/// The proxy that cuts a Java node off, built from its Go module.
fn toxiproxy(module: &Path) -> Result<PathBuf> {
    let directory = target_dir().join("clients/toxiproxy");
    let program = directory.join("toxiproxy");
    prepared(&directory, &["go.mod", "go.sum"].map(|name| module.join(name)), || {
        println!("building toxiproxy with go");
        let mut build = Command::new("go");
        build.args(["build", "-o"]).arg(&program).arg("github.com/Shopify/toxiproxy/v2/cmd/server");
        required(build.current_dir(module))
    })?;
    Ok(program)
}

/// Gives the suite both servers.
fn with_servers(command: &mut Command) -> &mut Command {
    command.envs([
        ("QUORATE_BIN", test_bin().join("etcd")),
        ("PEER_BIN", test_bin().join("etcd-peer")),
        ("OLD_ETCD", test_bin().join("etcd-old")),
    ])
}

/// Runs `prepare` unless it was run in this directory for files of this content.
fn prepared(directory: &Path, pins: &[PathBuf], prepare: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut wanted = Vec::new();
    for path in pins {
        wanted.extend(std::fs::read(path).with_context(|| format!("reading {}", path.display()))?);
    }
    let stamp = directory.join("prepared-for");
    if std::fs::read(&stamp).is_ok_and(|present| present == wanted) {
        return Ok(());
    }
    std::fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
    prepare()?;
    std::fs::write(&stamp, wanted).with_context(|| format!("writing {}", stamp.display()))
}
