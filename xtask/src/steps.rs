//! The steps of each command, in order. What a step does is in `run`, `go` and `tidy`.

use std::process::Command;

use anyhow::{Result, bail, ensure};

use crate::run::{Show, Suite, Total, cargo, check, required, root, side_by_side, target_dir, tests};
use crate::tools::LeftOut;
use crate::{clients, go, last_release, tidy as rules};

/// The workspace that drives the published Rust client, apart from the product's, as a user's program is.
const RUST_CLIENT: &str = "tests/rust/Cargo.toml";

/// The library for applications, a workspace of its own too, with the recipes' tests.
const RECIPES: &str = "crates/client/Cargo.toml";

/// The workspace of the coverage-guided targets. It needs a C++ compiler, and is only held to rustfmt.
const FUZZ: &str = "fuzz/.targets/Cargo.toml";

/// The programs that the command line's golden cases run against: real etcd, from which they were recorded, and ours.
const GOLDEN_SERVERS: [&str; 2] = ["etcd-peer", "etcd"];

/// The test of what users install.
const PACKAGES: &str = "packages for users";

/// The tests that need the last release.
const UPGRADE: &str = "rolling upgrade";

/// How many suites run at a time: two cores serve so many without their servers missing elections.
const LANES: usize = 3;

/// The same for suites of clients, which mostly wait: more would only hold each other up.
const CLIENT_LANES: usize = 6;

/// How many recipes are tested at a time: most of them wait for a lease to end.
const RECIPES_AT_A_TIME: &str = "4";

/// The suites of clients that take longest. They start first, so that the lanes end together.
const LONG_CLIENTS: [&str; 5] = ["python postgres", "recipes", "python patroni", "java jetcd", "node"];

/// `cargo xtask test --quick`
pub(crate) fn test_quick() -> Result<Total> {
    tests("workspace", cargo().args(["test", "--locked", "--workspace", "--tests", "--no-fail-fast"]), Show::All)
}

/// `cargo xtask test`
pub(crate) fn test() -> Result<Total> {
    let mut left_out = LeftOut::default();
    let mut total = test_quick()?;
    if left_out.allows_processes() {
        total = total.and(test_processes(&mut left_out)?);
    }
    left_out.tell();
    total.left_out = left_out.count();
    Ok(total)
}

/// `cargo xtask test PART [PATTERN]`
pub(crate) fn test_part(part: &str, pattern: Option<&str>) -> Result<Total> {
    let suite = part.strip_prefix("go/").unwrap_or(part);
    let total = if root().join("crates").join(part).join("Cargo.toml").exists() && part != "client" {
        let package = format!("quorate-{part}");
        let arguments = ["test", "--locked", "--package", &package, "--tests", "--no-fail-fast", "--"];
        tests(part, cargo().args(arguments).args(pattern), Show::All)?
    } else if go::SUITES.contains(&suite) {
        build_programs(&[suite])?;
        tests(suite, go::suite(suite).args(pattern.map(|pattern| format!("-test.run={pattern}"))), Show::All)?
    } else {
        bail!("{part} is no crate of the workspace, and none of the suites {}", go::SUITES.join(", "));
    };

    ensure!(total.passed + total.failed > 0, "no test of {part} matches");
    Ok(total)
}

/// Everything with real processes and real clients, as far as its programs are there.
fn test_processes(left_out: &mut LeftOut) -> Result<Total> {
    if left_out.allows(UPGRADE) {
        last_release::build()?;
    }
    build_programs(&go::SUITES)?;
    let mut total = Total::default();
    for server in GOLDEN_SERVERS {
        total = total.and(check(&format!("golden cases on {server}"), &mut golden(server))?);
    }
    let suites: Vec<&str> = go::SUITES.into_iter().filter(|name| left_out.allows(name)).collect();
    let languages = clients::LANGUAGES.into_iter().filter(|name| left_out.allows(name)).collect();
    let packages = left_out.allows(PACKAGES).then(|| (PACKAGES.to_owned(), packages()));
    // Clients are fetched and compiled while the suites wait for their servers.
    let (suites, clients) = std::thread::scope(|scope| {
        let clients = scope.spawn(|| clients(languages));
        let suites = suites.iter().map(|name| ((*name).to_owned(), go::suite(name))).collect();
        (side_by_side(suites, LANES), clients.join().expect("preparing clients does not panic"))
    });
    let clients = clients?.into_iter().chain(packages).collect();
    Ok(total.and(suites?).and(side_by_side(clients, CLIENT_LANES)?))
}

/// Packs the program that was tested, installs it in a clean Debian, and uses it there.
fn packages() -> Command {
    let mut command = Command::new("sh");
    let program = target_dir().join("debug/quorate");
    command.args(["-c", "packaging/build \"$0\" && packaging/check"]).arg(program).current_dir(root());
    command
}

/// `cargo xtask test-clients`
pub(crate) fn test_clients() -> Result<Total> {
    side_by_side(clients(clients::LANGUAGES.into())?, CLIENT_LANES)
}

/// The published clients and the library for applications, ready to be tested.
fn clients(languages: Vec<&str>) -> Result<Vec<Suite>> {
    required(rust_client("build").args(["--quiet", "--package", "protoc", "--example", "protoc"]))?;
    let published = ["--quiet", "--package", "quorate-client-tests"];
    let recipes = ["--quiet", "--locked", "--no-fail-fast"];
    required(rust_client("test").args(published).arg("--no-run"))?;
    required(recipes_of_rust("test").args(recipes).arg("--no-run"))?;
    let mut tested = recipes_of_rust("test");
    tested.env("RUST_TEST_THREADS", RECIPES_AT_A_TIME);
    let suite = |name: &str, mut command: Command, arguments: &[&str]| {
        command.args(arguments);
        (name.to_owned(), command)
    };
    let mut suites = vec![suite("recipes", tested, &recipes), suite("rust client", rust_client("test"), &published)];
    suites.extend(clients::prepare(&languages)?);
    suites.sort_by_key(|(name, _)| LONG_CLIENTS.iter().position(|long| long == name).unwrap_or(LONG_CLIENTS.len()));
    Ok(suites)
}

/// `cargo xtask test-programs`
pub(crate) fn test_programs() -> Result<Total> {
    if last_release::is_there() {
        last_release::build()?;
    }
    build_programs(&go::SUITES)?;
    Ok(Total::of_check(true))
}

/// `cargo xtask ci-lints`
pub(crate) fn lints() -> Result<Total> {
    let mut total = check("fmt", cargo().args(["fmt", "--all", "--check"]))?;
    total = total.and(check("fmt of the rust client", rust_client("fmt").args(["--all", "--check"]))?);
    total = total.and(check("fmt of the recipes", recipes_of_rust("fmt").args(["--check"]))?);
    total = total.and(check("fmt of the fuzz targets", cargo().args(["fmt", "--manifest-path", FUZZ, "--check"]))?);
    // gofmt shows what it would change, and succeeds.
    let formatted = "gofmt -d tests; test -z \"$(gofmt -l tests)\"";
    total = total.and(check("gofmt", Command::new("sh").args(["-c", formatted]).current_dir(root()))?);
    let scripts = "shellcheck packaging/build packaging/check packaging/release packaging/debian/quorate.post* deploy/*/*.sh .ci/run";
    total = total.and(check("shellcheck", Command::new("sh").args(["-c", scripts]).current_dir(root()))?);
    let clippy = ["clippy", "--locked", "--workspace", "--all-targets", "--quiet", "--", "-D", "warnings"];
    total = total.and(check("clippy", cargo().args(clippy))?);
    required(rust_client("build").args(["--quiet", "--package", "protoc", "--example", "protoc"]))?;
    let clippy = ["--quiet", "--all-targets", "--", "-D", "warnings"];
    total = total.and(check("clippy of the rust client", rust_client("clippy").args(clippy))?);
    let clippy = ["--quiet", "--locked", "--all-targets", "--", "-D", "warnings"];
    total = total.and(check("clippy of the recipes", recipes_of_rust("clippy").args(clippy))?);

    let mut left_out = LeftOut::default();
    if left_out.allows("workflows") {
        total = total.and(check("actionlint", Command::new("actionlint").current_dir(root()))?);
    }
    // Advisories need the network, and change without a commit. The workflow checks them.
    if left_out.allows("dependencies") {
        total =
            total.and(check("cargo deny", cargo().args(["deny", "--locked", "check", "bans", "licenses", "sources"]))?);
    }
    left_out.tell();
    Ok(total.and(tidy()?))
}

/// `cargo xtask tidy`
pub(crate) fn tidy() -> Result<Total> {
    let problems = rules::problems(&root())?;
    for problem in &problems {
        println!("{problem}");
    }
    println!("{} tidy: {} problems", if problems.is_empty() { "ok  " } else { "FAIL" }, problems.len());
    Ok(Total::of_check(problems.is_empty()))
}

fn build_programs(suites: &[&str]) -> Result<()> {
    // The same packages and kinds of targets as the workspace's tests: other choices switch other features of the
    // dependencies on, and everything would be compiled again.
    required(cargo().args(["build", "--locked", "--workspace", "--bins", "--tests", "--examples"]))?;
    go::build(&target_dir().join("debug/quorate"), suites)
}

/// Runs what the command line prints against what etcdctl printed.
fn golden(server: &str) -> Command {
    // What runs in the background of a script ignores interrupts, and so would the watches that cases interrupt.
    let mut command = Command::new("env");
    command.arg("--default-signal=INT").arg(target_dir().join("debug/examples/golden"));
    command.current_dir(root()).env("QUORATE_TEST_SERVER", go::test_bin().join(server));
    command
}

fn rust_client(subcommand: &str) -> Command {
    with_published_client(RUST_CLIENT, subcommand)
}

fn recipes_of_rust(subcommand: &str) -> Command {
    with_published_client(RECIPES, subcommand)
}

/// cargo in a workspace that stands on the published client.
fn with_published_client(manifest: &str, subcommand: &str) -> Command {
    let mut command = cargo();
    command.args([subcommand, "--manifest-path", manifest]);
    let target = target_dir().join("rust-client");
    // The published client compiles .proto files when it is built: our protoc does it, so that nobody has to install one.
    command.env("PROTOC", target.join("debug/examples/protoc")).env("CARGO_TARGET_DIR", target);
    command.envs([
        ("QUORATE_BIN", go::test_bin().join("etcd")),
        ("QUORATE", go::test_bin().join("quorate")),
        ("PEER_BIN", go::test_bin().join("etcd-peer")),
        ("PEER_CTL", go::test_bin().join("etcdctl-peer")),
    ]);
    command
}
