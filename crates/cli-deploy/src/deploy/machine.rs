//! What `quorate deploy` reads from a machine, and what it does there. Each method is a request to `remote.sh`.

use super::connection::{Connection, Reply};
use crate::directory::checksum;
use anyhow::{Context, ensure};
use std::time::Duration;

/// A file travels in pieces, so that the machine notices a stalled connection however large the file is.
const PIECE_BYTES: usize = 1 << 20;
/// The longest wait for a lock. The shell of an interrupted command holds it for at most 30 seconds after its last request.
const LOCK_TIMEOUT: Duration = Duration::from_secs(45);
const UNIT: &str = include_str!("../../../../packaging/debian/quorate.service");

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
    pub(super) has_log_directory: bool,
    pub(super) running_version: Option<String>,
    pub(super) installation: Installation,
    /// The values of `ReadWritePaths` in the service's drop-ins.
    pub(super) writable: Vec<String>,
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

impl Facts {
    fn parse(text: &str) -> Self {
        let pairs = || text.lines().map(|line| line.split_once(' ').unwrap_or((line, "")));
        let fact = |name: &str| pairs().find(|(key, _)| *key == name).map(|(_, value)| value);
        let version = |name: &str| Some(fact(name)?.split(' ').nth(1)?.to_owned());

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

        Self {
            service: fact("service").unwrap_or_default().to_owned(),
            architecture: architecture.to_owned(),
            stage: fact("stage").unwrap_or_default().to_owned(),
            is_restart_due: fact("restart-due").is_some(),
            has_log_directory: fact("log-directory").is_some(),
            running_version: version("running"),
            installation,
            writable: pairs().filter(|(key, _)| *key == "writable").map(|(_, value)| value.to_owned()).collect(),
        }
    }

    /// A state that is unknown counts as running, which is the one that needs more care.
    pub(super) fn is_running(&self) -> bool {
        !["inactive", "failed"].contains(&self.service.as_str())
    }

    pub(super) fn has_failed(&self) -> bool {
        self.service == "failed"
    }
}

impl Machine {
    fn run(&self, function: &'static str, arguments: &[&str]) -> anyhow::Result<String> {
        Ok(String::from_utf8_lossy(&self.0.run(function, arguments, &[])?).into_owned())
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

    pub(super) fn inspect(&self) -> anyhow::Result<Facts> {
        Ok(Facts::parse(&self.run("inspect", &[])?))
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

    pub(super) fn install_release(&self, is_package: bool) -> anyhow::Result<()> {
        if is_package { self.run("install_package", &[]) } else { self.run("install_archive", &[UNIT]) }.map(drop)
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

    /// Adds a value of `ReadWritePaths` to the service.
    pub(super) fn allow_writes(&self, value: &str) -> anyhow::Result<()> {
        self.run("allow_writes", &[value]).map(drop)
    }

    /// Stops the member if it runs, and starts it without waiting for it.
    pub(super) fn restart(&self) -> anyhow::Result<()> {
        self.run("restart", &[]).map(drop)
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
