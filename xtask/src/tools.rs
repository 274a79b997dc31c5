//! The programs that tests drive beside our own, and which tests need which.
//!
//! On a machine that lacks some, the rest runs, and what was left out is named with the command that installs it. In CI
//! nothing may be left out.

use std::process::Command;

use crate::run::root;

/// A program that a machine may lack.
pub(crate) struct Tool {
    name: &'static str,
    /// Debian's package; empty: there is none that is new enough.
    package: &'static str,
    is_there: fn() -> bool,
}

/// A tool that is a command on the PATH.
macro_rules! command {
    ($name:literal, $package:literal) => {
        Tool { name: $name, package: $package, is_there: || is_command($name) }
    };
}

/// A tool for which Debian's package is too old. The command prints its version.
macro_rules! recent {
    ($name:literal, $command:literal, $oldest:expr) => {
        Tool { name: concat!($name, " or later"), package: "", is_there: || is_recent($command, &$oldest) }
    };
}

// In the module's directory, an older go fetches the toolchain that go.mod names, and answers as that.
const GO: Tool = recent!("Go 1.27", "go -C tests/go env GOVERSION", [1, 27]);
const PYTHON: Tool = recent!("Python 3.15 (with venv)", "python3 -c 'import ensurepip' && python3 --version", [3, 15]);
const NODE: Tool = recent!("Node.js 26 (with npm)", "command -v npm > /dev/null && node --version", [26]);
const JDK: Tool = recent!("JDK 25", "javac -version", [25]);
const MAVEN: Tool = recent!("Maven 3.10", "mvn --batch-mode --version", [3, 10]);
const ROOT: Tool = Tool { name: "root's rights", package: "", is_there: || answers("id", &["-u"], "0") };
const OLD_CLIENT: Tool =
    Tool { name: "etcdctl 3.4", package: "etcd-client", is_there: || crate::go::old_etcdctl().is_ok() };
/// Installing its package would start a server, so that is only ever unpacked.
const OLD_SERVER: Tool =
    Tool { name: "etcd 3.4 (Debian's etcd-server)", package: "", is_there: || crate::go::old_etcd().is_ok() };
const HISTORY: Tool = Tool { name: "the repository's history", package: "", is_there: crate::releases::is_there };
const IP: Tool = command!("ip", "iproute2");
const CURL: Tool = command!("curl", "curl");
const OPENSSL: Tool = command!("openssl", "openssl");
const POSTGRES: Tool = Tool {
    name: "postgres",
    package: "postgresql",
    is_there: || {
        let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        versions.into_iter().any(|version| version.path().join("bin/postgres").exists())
    },
};

/// What every test with real processes needs.
const ALL: [Tool; 1] = [GO];

/// What single parts need beyond that.
const PARTS: [(&str, &[Tool]); 21] = [
    (
        "apiserver",
        &[
            ROOT,
            OPENSSL,
            OLD_SERVER,
            HISTORY,
            IP,
            command!("unshare", "util-linux"),
            command!("kube-apiserver", ""),
            command!("kube-controller-manager", ""),
            command!("kubectl", ""),
            command!("helm", ""),
        ],
    ),
    ("migration", &[ROOT, OLD_SERVER, command!("unshare", "util-linux"), command!("nsenter", "util-linux")]),
    ("cluster", &[ROOT, IP, command!("nginx", "nginx"), command!("haproxy", "haproxy")]),
    (
        "dashboard",
        &[
            OPENSSL,
            HISTORY,
            command!("chromium", "chromium"),
            command!("chromium-headless-shell", "chromium-headless-shell"),
            command!("firefox-esr", "firefox-esr"),
            command!("certutil", "libnss3-tools"),
            command!("haproxy", "haproxy"),
        ],
    ),
    ("etcdctl", &[OLD_CLIENT, HISTORY, command!("zsh", "zsh"), command!("fish", "fish")]),
    (
        "faults",
        &[ROOT, IP, command!("mkfs.ext4", "e2fsprogs"), command!("mkfs.btrfs", "btrfs-progs"), command!("cc", "gcc")],
    ),
    (
        "stories",
        &[
            ROOT,
            IP,
            CURL,
            PYTHON,
            OLD_CLIENT,
            command!("unshare", "util-linux"),
            command!("dig", "bind9-dnsutils"),
            command!("haproxy", "haproxy"),
            command!("pgrep", "procps"),
        ],
    ),
    ("rolling upgrade", &[HISTORY]),
    ("point_in_time", &[command!("weed", "")]),
    ("node", &[OLD_SERVER, NODE]),
    ("java", &[JDK, MAVEN]),
    (
        "python",
        &[
            OLD_SERVER,
            PYTHON,
            NODE,
            JDK,
            command!("nginx", "nginx"),
            POSTGRES,
            command!("promtool", "prometheus"),
            OPENSSL,
            CURL,
            command!("jq", "jq"),
        ],
    ),
    ("services", &[ROOT]),
    ("tls", &[OPENSSL]),
    ("backup", &[ROOT, OLD_SERVER]),
    ("v2", &[OLD_CLIENT, OLD_SERVER]),
    (
        "packages for users",
        &[
            ROOT,
            IP,
            HISTORY,
            command!("ssh", "openssh-client"),
            command!("ansible-playbook", "ansible-core"),
            command!("dh", "debhelper"),
            command!("fakeroot", "fakeroot"),
            command!("mmdebstrap", "mmdebstrap"),
            command!("buildah", "buildah"),
            command!("systemd-analyze", "systemd"),
            command!("systemd-nspawn", "systemd-container"),
            command!("runc", "runc"),
            command!("pgrep", "procps"),
            command!("nsenter", "util-linux"),
        ],
    ),
    ("scripts of shells", &[command!("shellcheck", "shellcheck")]),
    ("JavaScript and Python", &[NODE, PYTHON]),
    ("workflows", &[command!("actionlint", "")]),
    ("dependencies", &[command!("cargo-deny", "")]),
];

fn is_command(name: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/sbin".into(), "/sbin".into()])
        .any(|directory| directory.join(name).is_file())
}

fn answers(program: &str, arguments: &[&str], answer: &str) -> bool {
    Command::new(program).args(arguments).output().is_ok_and(|output| output.stdout.trim_ascii() == answer.as_bytes())
}

/// Whether a shell command prints a version, and that is `oldest` or later.
fn is_recent(command: &str, oldest: &[u32]) -> bool {
    let Ok(output) = Command::new("sh").args(["-c", command]).current_dir(root()).output() else { return false };
    let text = String::from_utf8_lossy(&output.stdout);

    let version: Vec<u32> =
        text.split(|c: char| !c.is_ascii_digit()).filter_map(|number| number.parse().ok()).collect();
    version.as_slice() >= oldest
}

/// What is missing of some tools.
fn missing<'a>(tools: impl IntoIterator<Item = &'a Tool>) -> Vec<&'a Tool> {
    tools.into_iter().filter(|tool| !(tool.is_there)()).collect()
}

/// Parts of the tests that cannot run here, with what they lack.
#[derive(Default)]
pub(crate) struct LeftOut {
    parts: Vec<(String, Vec<&'static str>)>,
    packages: Vec<&'static str>,
}

impl LeftOut {
    /// Whether a part can run. If not, it is noted.
    pub(crate) fn allows(&mut self, part: &str) -> bool {
        let tools = PARTS.iter().filter(|(name, _)| *name == part).flat_map(|(_, tools)| *tools);
        self.note(part, missing(tools))
    }

    /// Whether the tests with real processes can run at all.
    pub(crate) fn allows_processes(&mut self) -> bool {
        self.note("all tests with real processes and clients", missing(&ALL))
    }

    fn note(&mut self, part: &str, missing: Vec<&'static Tool>) -> bool {
        if missing.is_empty() {
            return true;
        }
        self.packages.extend(missing.iter().map(|tool| tool.package).filter(|package| !package.is_empty()));
        self.parts.push((part.to_owned(), missing.iter().map(|tool| tool.name).collect()));
        false
    }

    /// How many parts were left out.
    pub(crate) fn count(&self) -> usize {
        self.parts.len()
    }

    /// Says what was left out, and what to do about it.
    pub(crate) fn tell(&self) {
        if self.parts.is_empty() {
            return;
        }
        println!("\nLeft out, because programs are missing:");
        for (part, missing) in &self.parts {
            println!("  {part}: {}", missing.join(", "));
        }
        if let Some(command) = install_command(&self.packages) {
            println!("Debian has them: {command}");
        }
    }
}

/// The one command that installs some packages.
fn install_command(packages: &[&'static str]) -> Option<String> {
    let mut packages = packages.to_vec();
    packages.sort_unstable();
    packages.dedup();
    let sudo = if (ROOT.is_there)() { "" } else { "sudo " };
    (!packages.is_empty()).then(|| format!("{sudo}apt-get install --no-install-recommends {}", packages.join(" ")))
}

/// Debian's packages that any test needs and this machine lacks.
pub(crate) fn missing_packages() -> Vec<&'static str> {
    let all = ALL.iter().chain(PARTS.iter().flat_map(|(_, tools)| *tools));
    let mut packages: Vec<&str> =
        missing(all.filter(|tool| !tool.package.is_empty())).iter().map(|tool| tool.package).collect();
    packages.sort_unstable();
    packages.dedup();
    packages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert!(is_recent("echo Apache Maven 3.10.3", &[3, 10]) && is_recent("echo v27.0.0", &[26]));
        assert!(!is_recent("echo Apache Maven 3.9.11", &[3, 10]) && !is_recent("no-such-program 4.0", &[3, 10]));
    }

    #[test]
    fn what_is_missing_is_named_with_its_package() {
        const ABSENT: Tool = command!("no-such-program", "no-such-package");
        let mut left_out = LeftOut::default();
        assert!(left_out.note("a", missing(&[command!("sh", "dash")])));
        assert!(!left_out.note("b", missing(&[ABSENT])) && !left_out.note("c", missing(&[ABSENT])));
        assert_eq!(left_out.count(), 2);
        assert!(!left_out.note("apiserver", missing(&[ABSENT])));
        assert_eq!(left_out.count(), 3);
        let command = install_command(&left_out.packages).expect("a package");
        assert!(command.ends_with("apt-get install --no-install-recommends no-such-package"), "{command}");
    }
}
