//! Builds the Go half of the tests: real etcd and etcdctl as the peers to compare with, and the test programs.
//!
//! The tests find everything in `target/test-bin`. Each release of etcd has its own module in tests/go/peer.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::test_bin::{copy, link, test_bin};
use crate::{cache, crates, releases, run, shipped};

/// The suites, in the order they start: roughly the longest first, so that the lanes end together.
const SUITES: [&str; 22] = [
    "faults",
    "cluster",
    "dashboard",
    "overload",
    "stories",
    "migration",
    "backup",
    "budgets",
    "apiserver",
    "conformance",
    "tls",
    "runbooks",
    "v2",
    "etcdctl",
    "services",
    "scripts",
    KUBERNETES,
    CONSISTENCY,
    "point_in_time",
    "client_controls",
    "random",
    "go_client",
];

/// The slow tests that only the release check runs. CI keeps other tests of their subjects (docs/testing.md).
const SLOW_TESTS: [(&str, &[&str]); 7] = [
    ("faults", &["TestDrill", "TestEveryPlantedErrorIsFound"]),
    ("cluster", &["TestBothProxiesServeManyClientsBehindLoadBalancers", "TestTenThousandClientsOfOneUser"]),
    (
        "dashboard",
        &[
            "TestAReboundPageInFirefoxCannotPassForAnotherProgram",
            "TestATour",
            "TestATwinOfSeveralMembers",
            "TestAWatchLeavesAMemberThatHangsBehindALoadBalancer",
            "TestEveryPageDuringARollingRestart",
            "TestFirefox",
            "TestHAProxy",
        ],
    ),
    ("overload", &["TestAFloodOfAnswersHoldsNobodyUp", "TestStalledConnectionsWithLittleMemory"]),
    ("stories", &["TestAdoptionAndRetirement", "TestDeployRefusesMistakes", "TestSites"]),
    ("migration", &["TestAStopSavesTheLastWriteOfALargeStoreWithItsLogElsewhere"]),
    (
        "budgets",
        &[
            "TestEveryCallThroughTheProxyKeepsItsBudget",
            "TestEveryCallOverWebSocketsKeepsItsBudget",
            "TestALargeRevisionComesInFragments",
            "TestTheProxyPassesASerializableRangeThatItCannotHold",
        ],
    ),
];

/// The suite that runs Kubernetes under a real kubelet, with the images of a release. It needs the machine for itself.
pub(crate) const KUBELET: &str = "kubelet";

/// The suites that run the last release.
pub(crate) const UPGRADING: [&str; 6] = ["backup", "cluster", "faults", KUBELET, "migration", "tls"];

/// The suite that is a module of its own, so that only the release check fetches and compiles Kubernetes.
const KUBERNETES: &str = "kubernetes";

/// The suite in that module that runs Kubernetes' model of its storage, and its watch cache.
const CONSISTENCY: &str = "consistency";

/// Kubernetes' packages take a third of all of Go's compilation, and their tests need no speed. Every command that compiles them must
/// have this flag, or it compiles them again.
pub(crate) const QUICK_COMPILATION: &str = "-gcflags=k8s.io/...=-N -l";

/// Returns the names of all suites.
pub(crate) fn all() -> Vec<&'static str> {
    SUITES.into_iter().chain([KUBELET]).collect()
}

/// Returns the suites that this run tests. CI leaves out those that take longest to compile or to run. A shared machine, such as a
/// hosted runner, has neither the processors nor the cgroup v1 that the kubelets need.
pub(crate) fn tested() -> Vec<&'static str> {
    let is_shared = std::env::var_os("SHARED_MACHINE").is_some_and(|value| value == "1");
    let is_tested = |name: &&str| match *name {
        KUBELET => run::is_release_check() && !is_shared,
        KUBERNETES | CONSISTENCY => run::is_release_check(),
        _ => true,
    };
    all().into_iter().filter(is_tested).collect()
}

/// Returns [`suite`] without the tests that this run leaves to the release check.
pub(crate) fn suite_of_this_run(name: &str) -> Command {
    let slow = SLOW_TESTS.iter().find(|(suite, _)| *suite == name).filter(|_| !run::is_release_check());
    let mut command = suite(name);
    command.args(slow.map(|(_, tests)| format!("-test.skip=^({})$", tests.join("|"))));
    command
}

/// Where a suite is.
fn directory(suite: &str) -> PathBuf {
    let tests = run::root().join("tests");
    match suite {
        KUBERNETES => tests.join(suite),
        CONSISTENCY => tests.join(KUBERNETES).join(suite),
        _ => tests.join("go").join(suite),
    }
}

/// Returns how many tests of a suite run side by side. Most tests wait much of the time.
fn tests_at_a_time(suite: &str) -> usize {
    // Each test of the budgets keeps a processor busy, and fills gigabytes of memory.
    if suite == "budgets" { 2 } else { 4 }
}

/// The command that runs one suite.
pub(crate) fn suite(name: &str) -> Command {
    let bin = test_bin();
    let timeout = if name == KUBELET { "-test.timeout=90m" } else { "-test.timeout=30m" };
    let mut command = Command::new(bin.join(format!("{name}.test")));
    command
        .args(["-test.v", timeout, &format!("-test.parallel={}", tests_at_a_time(name))])
        .current_dir(directory(name))
        .envs([
            ("QUORATE_BIN", bin.join("etcd")),
            ("QUORATE_CTL", bin.join("etcdctl")),
            ("PEER_BIN", bin.join("etcd-peer")),
            ("PEER_CTL", bin.join("etcdctl-peer")),
            ("NEXT_ETCD", bin.join("etcd-next")),
            ("PEER_BBOLT", bin.join("bbolt-peer")),
            ("OLD_CTL", bin.join("etcdctl-old")),
            ("OLD_ETCD", bin.join("etcd-old")),
            ("QUORATE_UTL", bin.join("etcdutl")),
            ("PEER_UTL", bin.join("etcdutl-peer")),
            (shipped::PACKAGES, shipped::packages()),
        ]);
    if releases::program().exists() && std::env::var_os(releases::VARIABLE).is_none() {
        command.env(releases::VARIABLE, releases::program());
    }
    command
}

/// Provides the peers, builds these suites, and links the workspace's program beside them.
pub(crate) fn build(suites: &[&str]) -> Result<()> {
    provide_peers()?;
    for name in ["etcd", "etcdctl", "etcdutl", "quorate"] {
        link(&crates::program(), &test_bin().join(name))?;
    }

    // `tools` names the suites that cannot run without them.
    let _ = (old_etcdctl(), old_etcd());

    run::timed("build the Go suites", || {
        suites.iter().try_for_each(|suite| {
            let mut build = Command::new("go");
            build
                .args(["test", "-vet=off", QUICK_COMPILATION, "-c", "-o"])
                .arg(test_bin().join(format!("{suite}.test")));
            run::required(build.current_dir(directory(suite)))
        })
    })
}

/// The Go of etcd's releases, which the `go` command fetches. Many of etcd's error texts and HTTP answers come from Go's library, and
/// differ with a newer one.
const ETCDS_GO: &str = "go1.26.12";

/// Programs of etcd that one Go module builds.
struct Peers {
    name: &'static str,
    module: &'static str,
    /// The name and the package of each program.
    programs: &'static [(&'static str, &'static str)],
}

const PEERS: [Peers; 4] = [
    Peers {
        name: "etcd",
        module: "tests/go/peer/v37",
        programs: &[
            ("etcd-peer", "go.etcd.io/etcd/server/v3"),
            ("etcdctl-peer", "go.etcd.io/etcd/etcdctl/v3"),
            ("etcdutl-peer", "go.etcd.io/etcd/etcdutl/v3"),
        ],
    },
    Peers {
        name: "etcd-3.5",
        module: "tests/go/peer/v35",
        programs: &[
            ("etcd-3.5", "go.etcd.io/etcd/server/v3"),
            ("etcdctl-3.5", "go.etcd.io/etcd/etcdctl/v3"),
            ("etcdutl-3.5", "go.etcd.io/etcd/etcdutl/v3"),
        ],
    },
    Peers {
        name: "etcd-3.6",
        module: "tests/go/peer/v36",
        programs: &[("etcd-3.6", "go.etcd.io/etcd/server/v3"), ("etcdutl-3.6", "go.etcd.io/etcd/etcdutl/v3")],
    },
    Peers {
        name: "etcd-next",
        module: "tests/go/peer/next",
        programs: &[("etcd-next", "go.etcd.io/etcd/server/v3"), ("bbolt-peer", "go.etcd.io/bbolt/cmd/bbolt")],
    },
];

impl Peers {
    /// Returns the directory of the cache that has the programs.
    fn cached(&self) -> Result<PathBuf> {
        let module = run::root().join(self.module);
        let pins = ["go.mod", "go.sum"].into_iter().map(|pin| module.join(pin));
        cache::for_files(&format!("{}-{ETCDS_GO}", self.name), pins, |entry| {
            self.programs.iter().try_for_each(|(program, package)| {
                let mut build = Command::new("go");
                build.args(["build", "-o"]).arg(entry.join(program)).arg(package).env("GOTOOLCHAIN", ETCDS_GO);
                run::required(build.current_dir(&module))
            })
        })
    }
}

/// Builds real etcd and its tools into the cache. This may run beside the tests, since it changes nothing that they use.
pub(crate) fn cache_peers() -> Result<()> {
    PEERS.iter().try_for_each(|peers| peers.cached().map(drop))
}

/// Puts real etcd and its tools into [`test_bin`].
pub(crate) fn provide_peers() -> Result<()> {
    for peers in &PEERS {
        let built = peers.cached()?;
        for (program, _) in peers.programs {
            copy(&built.join(program), &test_bin().join(program))?;
        }
    }
    Ok(())
}

/// Provides etcdctl 3.4.
pub(crate) fn old_etcdctl() -> Result<()> {
    let [etcdctl, _] = &OLD_PROGRAMS;
    etcdctl.provide(&test_bin())
}

/// Provides etcd 3.4, and returns its path.
pub(crate) fn old_etcd() -> Result<PathBuf> {
    let [_, etcd] = &OLD_PROGRAMS;
    etcd.provide(&test_bin())?;
    Ok(test_bin().join("etcd-old"))
}

/// A program of an older release that Debian ships: from PATH, else unpacked from the Debian package.
struct OldProgram {
    name: &'static str,
    package: &'static str,
    asked: &'static str,
    /// How the answer begins.
    known: &'static [&'static str],
}

const OLD_PROGRAMS: [OldProgram; 2] = [
    OldProgram {
        name: "etcdctl",
        package: "etcd-client",
        asked: "version",
        known: &["etcdctl version: 3.4.", "etcdctl version: 3.5."],
    },
    // The last release line whose v2 API is on its own feet.
    OldProgram { name: "etcd", package: "etcd-server", asked: "--version", known: &["etcd Version: 3.4."] },
];

impl OldProgram {
    fn provide(&self, bin: &Path) -> Result<()> {
        let Self { name, package, .. } = self;
        let directory = bin.join(package);
        std::fs::create_dir_all(&directory).with_context(|| format!("creating {}", directory.display()))?;
        let candidates = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
            .map(|directory| directory.join(name))
            .chain([directory.join("usr/bin").join(name)])
            .collect::<Vec<_>>();
        let found = || candidates.iter().find(|path| self.is_at(path));
        if found().is_none() {
            eprintln!("unpacking Debian's {package}");
            let unpack =
                format!("apt-get download -q {package} && dpkg-deb -x {package}_*.deb . && rm {package}_*.deb");
            let unpacked =
                Command::new("sh").args(["-c", &unpack]).current_dir(&directory).stdout(Stdio::null()).status();
            ensure!(
                unpacked.is_ok_and(|status| status.success()) && found().is_some(),
                "the tests need the {name} 3.4 that distributions ship: install Debian's or Ubuntu's package {package}"
            );
        }
        link(found().expect("found above"), &bin.join(format!("{name}-old")))
    }

    fn is_at(&self, path: &Path) -> bool {
        let output = Command::new(path).arg(self.asked).env("ETCDCTL_API", "3").output();
        output.is_ok_and(|output| {
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            self.known.iter().any(|known| text.starts_with(known))
        })
    }
}
