//! What `quorate deploy` reads from a machine, and what it does there. Each method is a request to `remote.sh`.

use super::adoption::Adoption;
use super::connection::{Connection, Reply};
use super::unit;
use crate::directory::checksum;
use anyhow::{Context, ensure};
use std::path::Path;
use std::time::Duration;

/// A file travels in pieces, so that the machine notices a stalled connection however large the file is.
const PIECE_BYTES: usize = 1 << 20;
/// The longest wait for a lock. The shell of an interrupted command holds it for at most 30 seconds after its last request.
const LOCK_TIMEOUT: Duration = Duration::from_secs(45);

pub(super) struct Machine(pub(super) Connection);

/// The state of the program and of its service on a machine.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// The `ActiveState` of systemd.
    service: String,
    /// As the names of packages and archives have it.
    pub(super) architecture: String,
    /// The directory for files that are not installed yet.
    pub(super) stage: String,
    /// Whether files or the program have changed since the member started.
    pub(super) is_restart_due: bool,
    pub(super) unit: Unit,
    /// The unit under which the member was adopted, unless it is stopped and blocked.
    pub(super) old_unit: Option<OldUnit>,
    pub(super) has_log_directory: bool,
    pub(super) running_version: Option<String>,
    pub(super) program_path: Option<String>,
    pub(super) installation: Installation,
    /// The paths of `ReadWritePaths=` in the operator's own files of our unit.
    pub(super) writable_paths: Vec<String>,
    /// The paths of `RequiresMountsFor=` in those files.
    pub(super) required_mounts: Vec<String>,
}

/// What our unit would do at a boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Unit {
    /// It would start, or is not installed yet.
    #[default]
    Ready,
    Disabled,
    /// It is blocked, and would otherwise start a retired member with its old flags.
    Retired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OldUnit {
    /// It is running, or could start.
    InUse,
    /// It runs a member, and our unit is running, too.
    RunsBesideOurs,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Installation {
    Missing {
        has_dpkg: bool,
    },
    /// `is_complete` is false after dpkg was interrupted.
    Package {
        version: String,
        is_complete: bool,
    },
    /// A program that dpkg does not know.
    Archive {
        version: String,
    },
}

impl Default for Installation {
    fn default() -> Self {
        Self::Missing { has_dpkg: false }
    }
}

impl Installation {
    pub(super) fn version(&self) -> Option<&str> {
        match self {
            Self::Missing { .. } => None,
            Self::Package { version, .. } | Self::Archive { version } => Some(version),
        }
    }
}

/// Returns the values of one name in lines that consist of a name, a space and a value.
pub(super) fn fact_values<'a>(text: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    let pairs = text.lines().map(|line| line.split_once(' ').unwrap_or((line, "")));
    pairs.filter(move |(key, _)| *key == name).map(|(_, value)| value)
}

pub(super) fn fact<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    fact_values(text, name).next()
}

impl Facts {
    fn parse(text: &str) -> Self {
        let fact = |name: &str| fact(text, name);
        let version = |name: &str| Some(fact(name)?.strip_prefix("quorate ")?.split(' ').next()?.to_owned());
        let paths = |name: &str| {
            let words = fact_values(text, name).flat_map(str::split_whitespace);
            words.map(|word| word.trim_matches(['-', '"']).to_owned()).collect()
        };

        let package = fact("dpkg").and_then(|package| package.split_once(' '));
        let installation = match (package, version("program")) {
            (Some((status, version)), _) if !["not-installed", "config-files"].contains(&status) => {
                Installation::Package { version: version.to_owned(), is_complete: status == "installed" }
            }
            (_, Some(version)) => Installation::Archive { version },
            (_, None) => Installation::Missing { has_dpkg: fact("dpkg").is_some() },
        };
        let architecture = match fact("architecture").unwrap_or_default() {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        let unit = match (fact("retired-unit"), fact("unit-file")) {
            (Some(_), _) => Unit::Retired,
            (None, Some("disabled")) => Unit::Disabled,
            (None, _) => Unit::Ready,
        };

        Self {
            service: fact("service").unwrap_or_default().to_owned(),
            architecture: architecture.to_owned(),
            stage: fact("stage").unwrap_or_default().to_owned(),
            is_restart_due: fact("restart-due").is_some(),
            has_log_directory: fact("log-directory").is_some(),
            running_version: version("running"),
            installation,
            writable_paths: paths("ReadWritePaths"),
            required_mounts: paths("RequiresMountsFor"),
            program_path: fact("program-path").map(str::to_owned),
            unit,
            old_unit: fact("both-units").map(|_| OldUnit::RunsBesideOurs).or(fact("old-unit").map(|_| OldUnit::InUse)),
        }
    }

    /// A state that is unknown counts as running, which is the one that needs more care.
    pub(super) fn is_running(&self) -> bool {
        !["inactive", "failed"].contains(&self.service.as_str())
    }

    pub(super) fn has_failed(&self) -> bool {
        self.service == "failed"
    }

    /// Returns a directive of the operator's by which the unit starts only if this path can be reached.
    pub(super) fn dependency_on(&self, path: &str) -> Option<String> {
        let directives = [("ReadWritePaths", &self.writable_paths), ("RequiresMountsFor", &self.required_mounts)];
        directives.into_iter().find_map(|(key, paths)| {
            let parent = paths.iter().find(|parent| parent.starts_with('/') && Path::new(path).starts_with(parent))?;
            Some(format!("{key}={parent}"))
        })
    }
}

impl Machine {
    fn run(&self, function: &'static str, arguments: &[&str]) -> anyhow::Result<String> {
        Ok(String::from_utf8_lossy(&self.0.run(function, arguments, &[])?).into_owned())
    }

    fn names(&self, function: &'static str, arguments: &[&str]) -> anyhow::Result<Vec<String>> {
        Ok(self.run(function, arguments)?.split_terminator('\0').map(str::to_owned).collect())
    }

    /// Takes the machine's lock, which lasts as long as the connection. `holder` is what a second operator is told.
    pub(super) fn lock(&self, name: &str, holder: &str) -> anyhow::Result<()> {
        let attempt = |timeout: Duration| self.0.request("lock", &[&timeout.as_secs().to_string(), holder], &[]);
        let mut reply = attempt(Duration::ZERO)?;
        if !reply.is_success {
            eprintln!("Waiting for another deployment on the machine of {name}: {}", reply.text());
            reply = attempt(LOCK_TIMEOUT)?;
        }
        ensure!(reply.is_success, "another deployment is at work on the machine of {name}: {}", reply.text());
        Ok(())
    }

    /// Makes the user of an adopted member the service's user in all further requests.
    pub(super) fn use_account(&self, adoption: &Adoption) -> anyhow::Result<()> {
        let names = [&adoption.user, &adoption.group].into_iter().chain(&adoption.other_groups);
        self.run("use_account", &names.map(String::as_str).collect::<Vec<_>>()).map(drop)
    }

    pub(super) fn inspect(&self, old_unit: Option<&str>) -> anyhow::Result<Facts> {
        Ok(Facts::parse(&self.run("inspect", &[old_unit.unwrap_or_default()])?))
    }

    /// Returns lines of facts about the member of the first unit that runs one.
    pub(super) fn describe_member(&self, units: &[&str]) -> anyhow::Result<String> {
        self.run("describe_member", units)
    }

    /// Returns lines of facts about all members and listeners.
    pub(super) fn servers(&self) -> anyhow::Result<String> {
        self.run("servers", &[])
    }

    /// Returns a unit's file with its drop-ins.
    pub(super) fn unit_text(&self, unit: &str) -> anyhow::Result<String> {
        self.run("unit_text", &[unit])
    }

    pub(super) fn is_older_than_process(&self, path: &str, pid: &str) -> anyhow::Result<bool> {
        Ok(self.0.request("is_older_than_process", &[path, pid], &[])?.is_success)
    }

    /// Follows the symbolic links in these paths.
    pub(super) fn resolve(&self, paths: &[&str]) -> anyhow::Result<Vec<String>> {
        if paths.is_empty() { Ok(Vec::new()) } else { self.names("resolve", paths) }
    }

    pub(super) fn existing(&self, paths: &[String]) -> anyhow::Result<Vec<String>> {
        self.names("existing", &paths.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Returns the paths of all that these directories hold.
    pub(super) fn entries(&self, directories: &[&str]) -> anyhow::Result<Vec<String>> {
        self.names("entries", directories)
    }

    /// Returns the names of a directory's regular files.
    pub(super) fn file_names(&self, directory: &str) -> anyhow::Result<Vec<String>> {
        self.names("file_names", &[directory])
    }

    /// Returns whether the service's user may write to a directory, or could reach it once it is created.
    pub(super) fn suits_data(&self, path: &str) -> anyhow::Result<bool> {
        Ok(self.0.request("suits_data", &[path], &[])?.is_success)
    }

    /// Returns whether the service's user may enter a directory.
    pub(super) fn may_enter(&self, path: &str) -> anyhow::Result<bool> {
        Ok(self.0.request("may_enter", &[path], &[])?.is_success)
    }

    /// Returns whether any of these directories holds a file.
    pub(super) fn has_files(&self, directories: &[String]) -> anyhow::Result<bool> {
        Ok(!self.run("list", &directories.iter().map(String::as_str).collect::<Vec<_>>())?.is_empty())
    }

    pub(super) fn is_directory(&self, path: &str) -> anyhow::Result<bool> {
        Ok(self.0.request("is_directory", &[path], &[])?.is_success)
    }

    /// Returns whether a directory exists, and the service's user may write to it.
    pub(super) fn is_writable(&self, path: &str) -> anyhow::Result<bool> {
        Ok(self.0.request("is_writable", &[path], &[])?.is_success)
    }

    /// Reads a small file. A missing one is empty.
    pub(super) fn read(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        self.0.run("show", &[path], &[])
    }

    /// Returns the checksum of each file, or `None` if it is missing.
    pub(super) fn checksums(&self, paths: &[String]) -> anyhow::Result<Vec<Option<String>>> {
        let text = self.run("sums", &paths.iter().map(String::as_str).collect::<Vec<_>>())?;
        let sums: Vec<_> = text.lines().map(|line| line.split_once(' ').map(|(sum, _)| sum.to_owned())).collect();
        ensure!(sums.len() == paths.len(), "cannot read the checksums: {text}");
        Ok(sums)
    }

    /// Copies a file into the staging directory, and reads its checksum back.
    pub(super) fn stage(&self, facts: &Facts, name: &str, contents: &[u8]) -> anyhow::Result<()> {
        for piece in contents.chunks(PIECE_BYTES).chain(contents.is_empty().then_some(contents)) {
            self.0.run("receive", &[name], piece).with_context(|| format!("cannot copy {name}"))?;
        }
        let arrived = self.checksums(&[format!("{}/{name}", facts.stage)])?;
        ensure!(arrived == [Some(checksum(contents))], "{name} has not arrived whole");
        Ok(())
    }

    pub(super) fn unpack_release(&self, is_package: bool) -> anyhow::Result<()> {
        self.run("unpack", &[if is_package { "package" } else { "archive" }]).map(drop)
    }

    /// Runs `--check-config` on the staged configuration.
    pub(super) fn check(&self) -> anyhow::Result<Reply> {
        self.0.request("check", &[], &[])
    }

    pub(super) fn mark_restart_due(&self) -> anyhow::Result<()> {
        self.run("mark_restart_due", &[]).map(drop)
    }

    /// Adds the service's user if it is missing. It gets the ID that owns `backup_directory`.
    pub(super) fn add_user(&self, backup_directory: Option<&str>) -> anyhow::Result<()> {
        self.run("add_user", backup_directory.as_slice()).map(drop)
    }

    /// A package waits up to `wait` for the lock of dpkg.
    pub(super) fn install_release(&self, is_package: bool, wait: Duration) -> anyhow::Result<()> {
        self.run(if is_package { "install_package" } else { "install_archive" }, &[&wait.as_secs().to_string()])
            .map(drop)
    }

    /// Installs staged files in one request, so that a broken connection cannot part a certificate from its key.
    pub(super) fn install_files(&self, directory: &str, names: &[&str]) -> anyhow::Result<()> {
        self.run("install_files", &[&[directory], names].concat()).map(drop)
    }

    pub(super) fn make_directory(&self, path: &str) -> anyhow::Result<()> {
        self.run("make_directory", &[path]).map(drop)
    }

    pub(super) fn remove_empty_directory(&self, path: &str) -> anyhow::Result<()> {
        self.run("remove_empty_directory", &[path]).map(drop)
    }

    pub(super) fn remove_files(&self, directory: &str, names: &[String]) -> anyhow::Result<()> {
        let arguments: Vec<&str> = [directory].into_iter().chain(names.iter().map(String::as_str)).collect();
        self.run("remove_files", &arguments).map(drop)
    }

    /// Deletes a member's files in its `data-dir`, and in its `wal-dir` if that follows.
    pub(super) fn delete_data(&self, directories: &[&str]) -> anyhow::Result<()> {
        self.run("delete_data", directories).map(drop)
    }

    /// Installs these drop-ins, and the unit if the machine has none.
    pub(super) fn install_unit(&self, drop_ins: &[(&str, String)]) -> anyhow::Result<()> {
        let pairs = drop_ins.iter().flat_map(|(name, text)| [*name, text.as_str()]);
        self.run("install_unit", &[unit::TEXT].into_iter().chain(pairs).collect::<Vec<_>>()).map(drop)
    }

    pub(super) fn enable(&self) -> anyhow::Result<()> {
        self.run("enable_service", &[]).map(drop)
    }

    /// Stops and disables the service, and keeps the `blocked` units from starting at all.
    pub(super) fn disable(&self, blocked: &[&str]) -> anyhow::Result<()> {
        self.run("disable", blocked).map(drop)
    }

    /// Stops the member if it runs under either unit, and starts it under ours without waiting for it.
    pub(super) fn restart(&self, old_unit: Option<&str>) -> anyhow::Result<()> {
        self.run("restart", &[old_unit.unwrap_or_default()]).map(drop)
    }

    /// Returns the last lines of the member's log, or nothing if they cannot be read.
    pub(super) fn log(&self) -> String {
        self.run("log", &[]).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_keeps_the_way_in_which_its_program_was_installed() {
        let package = |is_complete| Installation::Package { version: "0.5.0".to_owned(), is_complete };
        let program = "program quorate 0.5.0 (etcd API 3.7.5)\n";
        for (text, installation) in [
            (String::new(), Installation::Missing { has_dpkg: false }),
            ("dpkg \n".to_owned(), Installation::Missing { has_dpkg: true }),
            ("dpkg config-files 0.4.0\n".to_owned(), Installation::Missing { has_dpkg: true }),
            (format!("{program}dpkg \n"), Installation::Archive { version: "0.5.0".to_owned() }),
            (format!("{program}dpkg installed 0.5.0\n"), package(true)),
            (format!("{program}dpkg half-configured 0.5.0\n"), package(false)),
        ] {
            assert_eq!(Facts::parse(&text).installation, installation, "{text}");
        }
    }
}
