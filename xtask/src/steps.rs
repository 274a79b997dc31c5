//! The steps of each test command, in order. The modules `run`, `crates`, `go` and `clients` implement them.

use std::process::Command;

use anyhow::{Result, bail, ensure};

use crate::run::{
    Show, Suite, Total, at_low_priority, cargo, is_release_check, kept_builds, required, root, side_by_side, tests,
    timed,
};
use crate::rust_clients::{build_protoc, recipes_of_rust, rust_client};
use crate::test_bin::test_bin;
use crate::tools::LeftOut;
use crate::{clients, crates, go, releases, shipped};

/// The names of the tests that run a recipe under a fault on real etcd. They show that the tests are right, and only a soak runs them.
const RECIPES_ON_ETCD: &str = "::etcd";

/// The test of what users install.
const PACKAGES: &str = "packages for users";

/// The tests that need the last release.
const UPGRADE: &str = "rolling upgrade";

/// How many test programs of crates run at a time. Each also runs its tests on several threads.
const CRATE_LANES: usize = 2;

/// How many suites run at a time. Each runs several tests, and the background takes what they leave of two cores. More would only
/// make their servers miss elections.
const LANES: usize = 2;

/// The same for suites of clients, which mostly wait: more would only hold each other up.
const CLIENT_LANES: usize = 6;

/// How many recipes are tested at a time: most of them wait for a lease to end.
const RECIPES_AT_A_TIME: &str = "4";

/// The suites of clients that take longest. They start first, so that the lanes end together.
const LONG_CLIENTS: [&str; 5] = ["python postgres", "recipes", "python patroni", "java jetcd", "node"];

/// `cargo xtask test`
pub(crate) fn test() -> Result<Total> {
    forget_other_checkouts()?;
    side_by_side(crates::all()?, CRATE_LANES)
}

/// `cargo xtask test --all`
pub(crate) fn test_all(beside: Vec<Suite>) -> Result<Total> {
    Ok(test()?.and(test_rest(beside)?))
}

/// `cargo xtask test --rest`. The suites `beside` run at a low priority while the tests with real processes wait.
pub(crate) fn test_rest(mut beside: Vec<Suite>) -> Result<Total> {
    beside.push(crates::many_seeds());
    let mut left_out = LeftOut::default();
    let total = if left_out.allows_processes() {
        build_programs(&go::tested(), left_out.allows(UPGRADE))?;

        // Real processes wait much of the time. The simulator and the lints use the time that they leave.
        let beside = beside.into_iter().map(|(name, command)| (name, at_low_priority(&command))).collect();
        std::thread::scope(|scope| {
            let background = scope.spawn(|| side_by_side(beside, CRATE_LANES));
            let total = test_processes(&mut left_out)?;
            anyhow::Ok(total.and(background.join().expect("running a suite does not panic")?))
        })?
    } else {
        side_by_side(beside, 1)?
    };

    left_out.tell();
    Ok(Total { left_out: left_out.count(), ..total })
}

/// Removes our own crates from the kept builds. Cargo judges them by the times of their files, so it could take another
/// checkout's for current.
fn forget_other_checkouts() -> Result<()> {
    if kept_builds("workspace").is_none() {
        return Ok(());
    }

    let cleaning = ["dev", crates::CHECKED].map(|profile| {
        let mut command = cargo();
        command.args(["clean", "--profile", profile]);
        command
    });
    let mut commands = cleaning.into_iter().chain([rust_client("clean"), recipes_of_rust("clean")]);
    commands.try_for_each(|mut command| required(command.args(["--quiet", "--workspace"])))
}

/// `cargo xtask test PART [PATTERN]`
pub(crate) fn test_part(part: &str, pattern: Option<&str>) -> Result<Total> {
    let suite = part.strip_prefix("go/").unwrap_or(part);
    let total = if crates::exists(part) {
        let mut suites = crates::one(part)?;
        for (_, command) in &mut suites {
            command.args(pattern);
        }
        side_by_side(suites, CRATE_LANES)?
    } else if go::all().contains(&suite) {
        let needs_releases = go::UPGRADING.contains(&suite) && releases::is_there();
        build_programs(&[suite], needs_releases)?;
        tests(suite, go::suite(suite).args(pattern.map(|pattern| format!("-test.run={pattern}"))), Show::All)?
    } else {
        bail!("{part} is no crate of the workspace, and none of the suites {}", go::all().join(", "));
    };

    ensure!(total.passed + total.failed > 0, "no test of {part} matches");
    Ok(total)
}

/// Builds our program, these Go suites and their peers.
fn build_programs(suites: &[&str], needs_releases: bool) -> Result<()> {
    // They run side by side, because each of them leaves a processor idle at times.
    std::thread::scope(|scope| {
        let others =
            scope.spawn(|| go::build(suites).and_then(|()| if needs_releases { releases::build() } else { Ok(()) }));
        crates::build_program().and(others.join().expect("building does not panic"))
    })
}

fn test_processes(left_out: &mut LeftOut) -> Result<Total> {
    let allowed = go::tested().into_iter().filter(|name| left_out.allows(name));
    let (alone, suites): (Vec<&str>, Vec<&str>) = allowed.partition(|name| *name == go::KUBELET);
    let languages = clients::LANGUAGES.into_iter().filter(|name| left_out.allows(name)).collect();
    let packages = left_out.allows(PACKAGES).then(|| (PACKAGES.to_owned(), packages()));

    // Clients are fetched and compiled while the suites wait for their servers.
    let (suites, clients) = std::thread::scope(|scope| {
        let clients = scope.spawn(|| timed("build the clients", || clients(languages)));
        (side_by_side(go_suites(&suites), LANES), clients.join().expect("preparing clients does not panic"))
    });
    // `test` has run the golden cases on the unoptimized program. The release check owes them to the one that is shipped.
    let golden = is_release_check().then(|| ("golden cases".to_owned(), golden("etcd")));
    let clients = packages.into_iter().chain(clients?).chain(golden).collect();
    Ok(suites?.and(side_by_side(clients, CLIENT_LANES)?).and(side_by_side(go_suites(&alone), 1)?))
}

fn go_suites(names: &[&str]) -> Vec<Suite> {
    names.iter().map(|name| (format!("go/{name}"), go::suite_of_this_run(name))).collect()
}

/// Packs the program that was tested, installs it in a clean Debian, and uses it there. The release check has its packages already.
/// It also checks the other files of the release, and deploys it over the last one, which boots several machines many times.
fn packages() -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").current_dir(root());

    if is_release_check() {
        let program = std::env::var_os(releases::VARIABLE).map_or_else(releases::program, Into::into);
        command.arg(r#"packaging/check-release && packaging/check && packaging/check-deploy "$0" "$1""#);
        command.arg(releases::COMMIT).arg(program).env(shipped::PACKAGES, shipped::packages());
    } else {
        command.arg(r#"packaging/build "$0" && packaging/check"#).arg(crates::program()).env_remove(shipped::PACKAGES);
        // Nobody downloads these packages, and the usual compression takes minutes.
        command.env("DPKG_DEB_COMPRESSOR_TYPE", "none");
    }
    command
}

/// `cargo xtask test-clients`
pub(crate) fn test_clients() -> Result<Total> {
    side_by_side(clients(clients::LANGUAGES.into())?, CLIENT_LANES)
}

/// The published clients and the library for applications, ready to be tested.
fn clients(languages: Vec<&str>) -> Result<Vec<Suite>> {
    build_protoc()?;
    let published = ["--quiet", "--package", "quorate-client-tests"];
    let recipes = ["--quiet", "--locked", "--no-fail-fast"];
    required(&mut at_low_priority(rust_client("test").args(published).arg("--no-run")))?;
    required(&mut at_low_priority(recipes_of_rust("test").args(recipes).arg("--no-run")))?;
    let mut tested = recipes_of_rust("test");
    tested.env("RUST_TEST_THREADS", RECIPES_AT_A_TIME);
    let suite = |name: &str, mut command: Command, arguments: &[&str]| {
        command.args(arguments);
        (name.to_owned(), command)
    };
    let on_ours = [&recipes[..], &["--", "--skip", RECIPES_ON_ETCD]].concat();
    let mut suites = vec![suite("recipes", tested, &on_ours), suite("rust client", rust_client("test"), &published)];
    suites.extend(clients::prepare(&languages)?);
    suites.sort_by_key(|(name, _)| LONG_CLIENTS.iter().position(|long| long == name).unwrap_or(LONG_CLIENTS.len()));
    Ok(suites)
}

/// Runs those tests on real etcd that the ordinary run has only on Quorate. The Go programs must have been built.
pub(crate) fn test_on_etcd() -> Result<Total> {
    build_protoc()?;
    let mut recipes = recipes_of_rust("test");
    recipes
        .args(["--quiet", "--locked", "--test", "faults", "--", RECIPES_ON_ETCD])
        .env("RUST_TEST_THREADS", RECIPES_AT_A_TIME);
    Ok(tests("golden cases on etcd", &mut golden("etcd-peer"), Show::Failures)?.and(tests(
        "recipes on etcd",
        &mut recipes,
        Show::Failures,
    )?))
}

/// `cargo xtask test-programs`
pub(crate) fn test_programs() -> Result<Total> {
    build_programs(&go::tested(), releases::is_there())?;
    Ok(Total::of_check(true))
}

/// Runs what the command line prints against what etcdctl printed.
fn golden(server: &str) -> Command {
    let mut command = cargo();
    command.args(["test", "--quiet", "--locked", "--test=processes", "golden::"]);
    command.env("GOLDEN_SERVER", test_bin().join(server));
    command
}
