//! `quorate demo`: runs a cluster of three members on this machine, for trying things out.
//!
//! The members, the sample clients and the directory are removed when this process exits, unless it is killed.

mod samples;

use crate::child::{status_text, terminate};
use crate::interrupt::Interrupt;
use crate::loopback::{Seat, seats};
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

/// Where clients find the members, if nobody else is there.
const CLIENT_PORTS: [u16; 3] = [2379, 22379, 32379];
/// How long the members may take to find each other.
const START_LIMIT: Duration = Duration::from_secs(30);
/// Between two looks whether a member is ready.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// How long a member that ended stays away: time to see that the others go on.
const AWAY: Duration = Duration::from_secs(15);
/// How long a member that was asked to end may take.
const END_LIMIT: Duration = Duration::from_secs(5);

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

/// A directory that goes with its owner.
struct Directory(PathBuf);

impl Directory {
    fn new() -> anyhow::Result<Self> {
        let path = std::env::temp_dir().join(format!("quorate-demo-{}", std::process::id()));
        std::fs::create_dir(&path).with_context(|| format!("cannot create the directory {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for Directory {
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
fn say(text: &str) -> anyhow::Result<()> {
    output::write(text.as_bytes()).map_err(|error| anyhow!(output::fault(&error)))
}

/// A member, which may be away.
struct Member {
    seat: Seat,
    process: Option<Child>,
    /// When it comes back.
    returns: Instant,
}

impl Member {
    fn start(&mut self, directory: &Path, cluster: &[Seat]) -> anyhow::Result<()> {
        let log = File::options().create(true).append(true).open(directory.join(format!("{}.log", self.seat.name)))?;
        let mut command = own_command()?;
        command.arg("server").args(self.seat.flags(cluster, directory)).stdout(Stdio::null()).stderr(log);
        self.process = Some(command.spawn().context("cannot start a member")?);
        Ok(())
    }

    /// Whether it serves clients.
    async fn is_ready(&self) -> bool {
        let answer = timeout(START_LIMIT, self.seat.get("/readyz")).await;
        matches!(answer, Ok(Ok(answer)) if answer.status.is_success())
    }

    async fn await_ready(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        while !self.is_ready().await {
            let ended = self.process.as_mut().is_none_or(|process| !matches!(process.try_wait(), Ok(None)));
            anyhow::ensure!(!ended && started.elapsed() < START_LIMIT, "{} does not start", self.seat.name);
            sleep(LOOK_PAUSE).await;
        }
        Ok(())
    }
}

/// Three members that do not run yet.
fn members() -> anyhow::Result<Vec<Member>> {
    let wishes = (1..).zip(CLIENT_PORTS).map(|(number, port)| (number, port, port + 1));
    let seats = seats(wishes).context("no free port")?;
    Ok(seats.into_iter().map(|seat| Member { seat, process: None, returns: Instant::now() }).collect())
}

/// Waits until one of the members ends: which, and how.
async fn ended(members: &mut [Member]) -> (usize, std::io::Result<ExitStatus>) {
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
        let (address, id) = (member.seat.address(), process_id(member));
        text.push_str(&format!("  {:<4}  {id:<7}  {address:<15}  http://{address}/dashboard\n", member.seat.name));
    }
    let endpoints = members.iter().map(|member| member.seat.address()).collect::<Vec<_>>().join(",");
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
    let directory = Directory::new()?;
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
        if timeout(END_LIMIT, process.wait()).await.is_err() {
            let _ = process.kill().await;
        }
    }
    outcome
}

/// Goes on until it is dropped. With `clients`, it loads the samples and leaves their processes there.
async fn demonstrate(
    program: &str,
    directory: &Path,
    members: &mut [Member],
    clients: Option<&mut Vec<Child>>,
) -> anyhow::Result<()> {
    let cluster: Vec<Seat> = members.iter().map(|member| member.seat.clone()).collect();
    for member in &mut *members {
        member.start(directory, &cluster)?;
    }
    for member in &mut *members {
        member.await_ready().await?;
    }

    let mut tour = String::new();
    if let Some(clients) = clients {
        // The first member comes last, because the user is invited to kill it.
        let endpoints: Vec<String> = cluster.iter().rev().map(Seat::address).collect();
        samples::load(&endpoints.join(","), clients).await.context("cannot load the samples")?;
        tour = samples::tour(program, clients);
    }
    say(&(table(program, members) + &tour))?;

    loop {
        let away = members.iter().filter(|member| member.process.is_none()).map(|member| member.returns).min();
        let returns = async {
            match away {
                Some(moment) => sleep_until(moment).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            (number, status) = ended(members) => {
                let member = &mut members[number];
                (member.process, member.returns) = (None, Instant::now() + AWAY);
                let how = status.map_or_else(|error| error.to_string(), status_text);
                say(&format!("{} exited ({how}). It restarts in {} seconds.\n", member.seat.name, AWAY.as_secs()))?;
                match members.iter().filter(|member| member.process.is_some()).count() {
                    2 => say("The other two members form a quorum, so the cluster stays available.\n")?,
                    _ => say("The cluster has lost its quorum. Writes wait until another member is back.\n")?,
                }
            }
            () = returns => {
                for member in members.iter_mut().filter(|member| member.process.is_none() && member.returns <= Instant::now()) {
                    member.start(directory, &cluster)?;
                    say(&format!("{} is back as process {}.\n", member.seat.name, process_id(member)))?;
                }
            }
        }
    }
}
