//! `quorate demo`: runs a cluster of three members on this machine, for trying things out.
//!
//! The members, the sample clients and the directory are removed when this process exits, unless it is killed.

mod samples;

use crate::child::{status_text, terminate};
use crate::interrupt::Interrupt;
use crate::loopback::{LocalMember, allocate_ports};
use crate::output;
use anyhow::{Context, anyhow};
use std::fs::File;
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::task::Poll;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, sleep_until, timeout};

const HELP: &str =
    "Runs a three-member cluster on this machine until you press Ctrl-C. Its data is kept in a temporary directory.
The cluster starts with sample configuration, services, a lock and an election.

Usage:
  quorate demo [--empty]

Flags:
  --empty   start without the samples
";

/// The flags, for a shell that completes them.
pub const FLAGS: &[&str] = &["--empty"];

/// The members' client ports, if they are free.
const CLIENT_PORTS: [u16; 3] = [2379, 22379, 32379];
/// How long the members may take to find each other.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between readiness checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a member that has exited stays down, so that the user can see the others continue.
const RESTART_DELAY: Duration = Duration::from_secs(15);
/// How long a member may take to exit after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the demonstration; `program` is how the user called this one. Returns the exit code.
pub fn main(program: &str, arguments: &[String]) -> i32 {
    let mut has_samples = true;
    for word in arguments {
        match word.as_str() {
            "--empty" => has_samples = false,
            "--help" | "-h" | "help" => {
                print!("{HELP}");
                return 0;
            }
            _ => {
                eprintln!("quorate demo accepts only --empty, not {word:?}");
                return 2;
            }
        }
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map_err(anyhow::Error::from).and_then(|runtime| runtime.block_on(run(program, has_samples))) {
        Ok(()) => 0,
        Err(reason) => {
            eprintln!("quorate demo: {reason:#}");
            1
        }
    }
}

/// A temporary directory that is removed when dropped.
struct TempDirectory(PathBuf);

impl TempDirectory {
    fn new() -> anyhow::Result<Self> {
        let path = std::env::temp_dir().join(format!("quorate-demo-{}", std::process::id()));
        std::fs::create_dir(&path).with_context(|| format!("cannot create the directory {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for TempDirectory {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            eprintln!("{} stays: {error}", self.0.display());
        }
    }
}

/// Prepares another process of this program.
fn own_command() -> anyhow::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);

    // The configuration for another server or cluster must not reach it.
    let is_foreign = |name: &str| name.starts_with("ETCD_") || name.starts_with("ETCDCTL_");
    for (variable, _) in std::env::vars_os().filter(|(name, _)| is_foreign(&name.to_string_lossy())) {
        command.env_remove(variable);
    }

    // Ctrl-C reaches this process alone, which then ends the others in order.
    command.process_group(0).kill_on_drop(true).stdin(Stdio::null());
    Ok(command)
}

/// Prints a text. Unlike `print!`, it returns if the pipe is closed, so that the members are stopped.
fn print_text(text: &str) -> anyhow::Result<()> {
    output::write(text.as_bytes()).map_err(|error| anyhow!(output::write_error_text(&error)))
}

/// A member, which may be down.
struct Member {
    local: LocalMember,
    process: Option<Child>,
    /// When the member restarts, if it is down.
    restart_at: Instant,
}

impl Member {
    fn start(&mut self, directory: &Path, cluster: &[LocalMember]) -> anyhow::Result<()> {
        let log = File::options().create(true).append(true).open(directory.join(format!("{}.log", self.local.name)))?;
        let mut command = own_command()?;
        command.arg("server").args(self.local.flags(cluster, directory)).stdout(Stdio::null()).stderr(log);
        self.process = Some(command.spawn().context("cannot start a member")?);
        Ok(())
    }

    /// Whether it serves clients.
    async fn is_ready(&self) -> bool {
        let response = timeout(START_TIMEOUT, self.local.get("/readyz")).await;
        matches!(response, Ok(Ok(response)) if response.status.is_success())
    }

    async fn await_ready(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        while !self.is_ready().await {
            let ended = self.process.as_mut().is_none_or(|process| !matches!(process.try_wait(), Ok(None)));
            anyhow::ensure!(!ended && started.elapsed() < START_TIMEOUT, "{} does not start", self.local.name);
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Three members that do not run yet.
fn members() -> anyhow::Result<Vec<Member>> {
    let preferred = (1..).zip(CLIENT_PORTS).map(|(number, port)| (number, port, port + 1));
    let locals = allocate_ports(preferred).context("no free port")?;
    Ok(locals.into_iter().map(|local| Member { local, process: None, restart_at: Instant::now() }).collect())
}

/// Waits until a member exits, and returns its index and exit status.
async fn wait_for_exit(members: &mut [Member]) -> (usize, std::io::Result<ExitStatus>) {
    poll_fn(|cx| {
        for (number, member) in members.iter_mut().enumerate() {
            if let Some(process) = &mut member.process
                && let Poll::Ready(status) = pin!(process.wait()).poll(cx)
            {
                return Poll::Ready((number, status));
            }
        }
        Poll::Pending
    })
    .await
}

fn table(program: &str, members: &[Member]) -> String {
    let mut text =
        "\nA three-member cluster is running on this machine. Press Ctrl-C to stop it.\n\n  name  process  clients          dashboard\n"
            .to_owned();
    for member in members {
        let (address, id) = (member.local.address(), process_id(member));
        text.push_str(&format!("  {:<4}  {id:<7}  {address:<15}  http://{address}/dashboard\n", member.local.name));
    }
    let endpoints = members.iter().map(|member| member.local.address()).collect::<Vec<_>>().join(",");
    text + &format!(
        "\nTry in another terminal:\n\n  export ETCDCTL_ENDPOINTS={endpoints}\n  {program} ctl put greeting hello\n  \
         {program} ctl top\n  kill -9 {}\n  {program} ctl get greeting\n\n",
        process_id(&members[0])
    )
}

fn process_id(member: &Member) -> u32 {
    member.process.as_ref().and_then(Child::id).unwrap_or_default()
}

async fn run(program: &str, has_samples: bool) -> anyhow::Result<()> {
    let mut interrupt = Interrupt::listen_for_all().map_err(|failure| anyhow!(failure.message))?;
    let directory = TempDirectory::new()?;
    let mut members = members()?;
    let mut clients = Vec::new();
    let outcome = tokio::select! {
        outcome = demonstrate(program, &directory.0, &mut members, has_samples.then_some(&mut clients)) => outcome,
        () = interrupt.wait() => Ok(()),
    };

    // The clients need not revoke their leases, which they could not do without a quorum.
    for client in &mut clients {
        let _ = client.kill().await;
    }
    let mut processes: Vec<Child> = members.into_iter().filter_map(|member| member.process).collect();
    processes.iter().for_each(terminate);
    for process in &mut processes {
        if timeout(STOP_TIMEOUT, process.wait()).await.is_err() {
            let _ = process.kill().await;
        }
    }
    outcome
}

/// Runs the cluster until the future is dropped. With `clients`, it loads the samples and adds their processes to that list.
async fn demonstrate(
    program: &str,
    directory: &Path,
    members: &mut [Member],
    clients: Option<&mut Vec<Child>>,
) -> anyhow::Result<()> {
    let cluster: Vec<LocalMember> = members.iter().map(|member| member.local.clone()).collect();
    for member in &mut *members {
        member.start(directory, &cluster)?;
    }
    for member in &mut *members {
        member.await_ready().await?;
    }

    let mut tour = String::new();
    if let Some(clients) = clients {
        // The first member comes last, because the user is invited to kill it.
        let endpoints: Vec<String> = cluster.iter().rev().map(LocalMember::address).collect();
        samples::load(&endpoints.join(","), clients).await.context("cannot load the samples")?;
        tour = samples::tour(program, clients);
    }
    print_text(&(table(program, members) + &tour))?;

    loop {
        let next_restart =
            members.iter().filter(|member| member.process.is_none()).map(|member| member.restart_at).min();
        let restart_due = async {
            match next_restart {
                Some(time) => sleep_until(time).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            (number, status) = wait_for_exit(members) => {
                let member = &mut members[number];
                (member.process, member.restart_at) = (None, Instant::now() + RESTART_DELAY);
                let how = status.map_or_else(|error| error.to_string(), status_text);
                print_text(&format!("{} exited ({how}). It restarts in {} seconds.\n", member.local.name, RESTART_DELAY.as_secs()))?;
                match members.iter().filter(|member| member.process.is_some()).count() {
                    2 => print_text("The other two members form a quorum, so the cluster stays available.\n")?,
                    _ => print_text("The cluster has lost its quorum. Writes wait until another member is back.\n")?,
                }
            }
            () = restart_due => {
                for member in members.iter_mut().filter(|member| member.process.is_none() && member.restart_at <= Instant::now()) {
                    member.start(directory, &cluster)?;
                    print_text(&format!("{} is back as process {}.\n", member.local.name, process_id(member)))?;
                }
            }
        }
    }
}
