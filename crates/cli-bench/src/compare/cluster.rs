//! A fresh cluster of one server program on loopback.
//!
//! Invariant: dropping a [`Cluster`] kills its processes, and removes its directory unless the user keeps it.

use super::process::{cpu_seconds, disk_bytes, peak_memory_bytes, reset_peak_memory, resident_bytes};
use crate::arguments::StartArguments;
use anyhow::{Context, bail};
use quorate_cli_common::child::terminate;
use quorate_cli_common::loopback::{LocalMember, allocate_ports};
use quorate_net::client::http1::Fetched;
use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

/// How long members may take until they are healthy.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a restarted member may take to become healthy. It may have much data to load.
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);
/// How long members may take to exit after SIGTERM before they are killed. Their data is not needed afterwards, and the last
/// members of a cluster may wait in vain for the others.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
const HEALTH_PERIOD: Duration = Duration::from_millis(20);
/// How much of a log is shown when a member does not start.
const LOG_LINES_SHOWN: usize = 10;

/// The program and settings with which a cluster is started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterSpec {
    pub(crate) binary: PathBuf,
    /// The number of members: 1 or 3.
    pub(crate) members: usize,
    pub(crate) start: StartArguments,
}

/// Running members.
#[derive(Debug)]
pub(crate) struct Cluster {
    spec: ClusterSpec,
    directory: PathBuf,
    local_members: Vec<LocalMember>,
    members: Vec<Member>,
}

#[derive(Debug)]
struct Member {
    process: Child,
    pid: u32,
    local: LocalMember,
    log: PathBuf,
}

impl Cluster {
    /// Starts the members and waits until all are healthy.
    ///
    /// # Errors
    /// A program that cannot be started, that ends, or that is not healthy in time, with the end of its log.
    pub(crate) async fn start(spec: &ClusterSpec) -> anyhow::Result<Self> {
        /// Tells apart the clusters of one process.
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let directory = spec.start.parent_directory().join(format!("quorate-bench-{}-{number}", std::process::id()));
        std::fs::create_dir(&directory).with_context(|| format!("creating {}", directory.display()))?;
        let local_members = allocate_members(spec.members)?;
        let mut cluster = Self { spec: spec.clone(), directory, local_members, members: Vec::new() };
        for index in 0..spec.members {
            let member = cluster.spawn(index)?;
            cluster.members.push(member);
        }
        let deadline = Instant::now() + START_TIMEOUT;
        for member in &mut cluster.members {
            member.wait_until_healthy(&spec.binary, deadline).await?;
        }
        Ok(cluster)
    }

    /// Kills a member without warning, as a crash would.
    pub(crate) async fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        self.members[index].process.kill().await.context("killing a member")
    }

    /// Restarts a member that was killed, and waits until it is healthy.
    pub(crate) async fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        let mut member = self.spawn(index)?;
        let healthy = member.wait_until_healthy(&self.spec.binary, Instant::now() + RESTART_TIMEOUT).await;
        self.members[index] = member;
        healthy
    }

    fn spawn(&self, index: usize) -> anyhow::Result<Member> {
        let (spec, local) = (&self.spec, self.local_members[index].clone());
        let log = self.directory.join(format!("{}.log", local.name));
        let log_file = File::create(&log).with_context(|| format!("creating {}", log.display()))?;
        let error_file = log_file.try_clone().context("sharing the log file")?;
        let mut command = match &spec.start.server_cpus {
            Some(cpus) => {
                let mut command = Command::new("taskset");
                command.args(["-c", cpus]).arg(&spec.binary);
                command
            }
            None => Command::new(&spec.binary),
        };
        let process = command
            .args(member_arguments(spec, &self.local_members, index, &self.directory))
            .stdin(Stdio::null())
            .stdout(log_file)
            .stderr(error_file)
            // Ctrl-C is for this process, which then stops the members in its own way.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("starting {}", command.as_std().get_program().display()))?;
        let pid = process.id().context("the process that was just started has an id")?;
        Ok(Member { process, pid, local, log })
    }

    /// The client URLs of all members.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.local_members.iter().map(|local| format!("http://{}", local.address())).collect()
    }

    /// The CPU time of all members since they started.
    pub(crate) fn cpu_seconds(&self) -> anyhow::Result<f64> {
        self.members.iter().map(|member| cpu_seconds(member.pid)).sum()
    }

    /// Returns the highest peak memory of any member.
    pub(crate) fn peak_memory_bytes(&self) -> anyhow::Result<u64> {
        largest(self.members.iter().map(|member| peak_memory_bytes(member.pid)))
    }

    /// Resets [`Self::peak_memory_bytes`] to the current use.
    pub(crate) fn reset_peak_memory(&self) -> anyhow::Result<()> {
        self.members.iter().try_for_each(|member| reset_peak_memory(member.pid))
    }

    /// Returns the highest resident memory of any member.
    pub(crate) fn resident_bytes(&self) -> anyhow::Result<u64> {
        largest(self.members.iter().map(|member| resident_bytes(member.pid)))
    }

    /// Returns the size of the largest data directory.
    pub(crate) fn disk_bytes(&self) -> anyhow::Result<u64> {
        largest(self.members.iter().map(|member| disk_bytes(&self.directory.join(&member.local.name))))
    }

    /// Sends SIGTERM to all members, and kills those that do not exit in time.
    pub(crate) async fn stop(mut self) -> anyhow::Result<()> {
        for member in &self.members {
            terminate(&member.process);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        for member in &mut self.members {
            let left = deadline.saturating_duration_since(Instant::now());
            match timeout(left, member.process.wait()).await {
                Ok(status) => drop(status.context("waiting for a member to end")?),
                Err(_) => member.process.kill().await.context("killing a member")?,
            }
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.spec.start.keep {
            eprintln!("data and logs are in {}", self.directory.display());
            return;
        }
        for member in &mut self.members {
            // A process that ended already cannot be killed, and need not.
            let _ = member.process.start_kill();
        }
        // A member that is just being killed may still write, so a directory may not be empty at once.
        for _ in 0..REMOVE_TRIES {
            match std::fs::remove_dir_all(&self.directory) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    std::thread::sleep(Duration::from_millis(20));
                }
                _ => return,
            }
        }
        eprintln!("could not remove {}", self.directory.display());
    }
}

/// How often the removal of a directory is tried, 20 ms apart.
const REMOVE_TRIES: usize = 50;

impl Member {
    async fn wait_until_healthy(&mut self, binary: &Path, deadline: Instant) -> anyhow::Result<()> {
        loop {
            if let Some(status) = self.process.try_wait().context("looking after a member")? {
                bail!("{} ended with {status}; its log ends:\n{}", binary.display(), self.end_of_log());
            }
            // A member that is still starting refuses or resets the connection, or reports that it is unhealthy.
            if matches!(timeout(HEALTH_TIMEOUT, self.local.get("/health")).await, Ok(Ok(response)) if is_healthy(&response))
            {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let (binary, log) = (binary.display(), self.end_of_log());
                bail!("{binary} was not healthy within {START_TIMEOUT:?}; its log ends:\n{log}");
            }
            sleep(HEALTH_PERIOD).await;
        }
    }

    fn end_of_log(&self) -> String {
        let log = std::fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
    }
}

fn largest(values: impl Iterator<Item = anyhow::Result<u64>>) -> anyhow::Result<u64> {
    let values: Vec<u64> = values.collect::<Result<_, _>>()?;
    values.into_iter().max().context("a cluster has members")
}

/// Returns the command line of one member. A program named `quorate` gets the subcommand `server`.
fn member_arguments(
    spec: &ClusterSpec,
    local_members: &[LocalMember],
    index: usize,
    directory: &Path,
) -> Vec<OsString> {
    let server = spec.binary.file_name().is_some_and(|name| name == "quorate").then(|| "server".into());
    let further = spec.start.server_arguments.iter().map(OsString::from);
    server.into_iter().chain(local_members[index].flags(local_members, directory)).chain(further).collect()
}

fn allocate_members(members: usize) -> anyhow::Result<Vec<LocalMember>> {
    allocate_ports((0..members).map(|index| (index, 0, 0))).context("looking for free ports on loopback")
}

fn is_healthy(response: &Fetched) -> bool {
    let body: String = String::from_utf8_lossy(&response.body).split_ascii_whitespace().collect();
    response.status.is_success() && body.contains(r#""health":"true""#)
}

#[cfg(test)]
mod tests;
