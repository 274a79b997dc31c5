//! Runs and supervises child processes, such as a command that runs under a lock or for a watch event.
//!
//! A child writes to this process's outputs, and gets no input. Stopping a child also stops the processes that it
//! started.

pub mod guard;
mod last_line;
mod process;

pub use last_line::LastLine;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::FutureExt;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use guard::Guard;
use process::{Process, all_pids};
use quorate_go_compat::word;
use quorate_go_compat::{duration_text, io_text};

/// How a child ended without success.
#[derive(Debug, PartialEq, Eq)]
pub struct ChildError {
    /// The exit code for this process.
    pub code: i32,
    /// The error, worded as Go's `os/exec` words it.
    pub message: String,
}

/// A signal that reaches this process while it runs a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Ctrl-C. A terminal sends it to the command, too, so it is not passed on.
    Interrupt,
    Terminate,
    /// SIGQUIT is passed on, since programs take it for a graceful end or for a request to print their threads.
    Quit,
    /// A signal that only the command knows the meaning of, such as SIGUSR1 to reopen its log.
    Forward(Signal),
}

/// How a command's environment differs from that of this process.
#[derive(Clone, Copy)]
pub struct Environment<'a> {
    /// The variables that are set.
    pub variables: &'a [(&'a str, String)],
    /// The names of the variables that are not inherited.
    pub withheld: &'a [&'a str],
}

impl<'a> Environment<'a> {
    /// Inherits all variables, and sets these.
    pub fn with(variables: &'a [(&'a str, String)]) -> Self {
        Self { variables, withheld: &[] }
    }
}

/// The children that run now. Any other child of this process is an orphan that it has adopted.
static STARTED: Mutex<BTreeSet<i32>> = Mutex::new(BTreeSet::new());

/// A child's entry in [`STARTED`].
struct Started(i32);

impl Drop for Started {
    fn drop(&mut self) {
        started().remove(&self.0);
    }
}

fn started() -> MutexGuard<'static, BTreeSet<i32>> {
    STARTED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The exit code of this process when a signal ended the child.
const SIGNALED: i32 = 255;
/// Go's names of the signals, by number.
const SIGNALS: [&str; 16] = [
    "signal 0",
    "hangup",
    "interrupt",
    "quit",
    "illegal instruction",
    "trace/breakpoint trap",
    "aborted",
    "bus error",
    "floating point exception",
    "killed",
    "user defined signal 1",
    "segmentation fault",
    "user defined signal 2",
    "broken pipe",
    "alarm clock",
    "terminated",
];

/// The longest variable that a command gets. Linux starts no program with one of 128 KiB.
pub const VARIABLE_BYTES_MAX: usize = 100 << 10;

/// How long a command has to exit after SIGTERM before it is killed.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The interval between checks whether a command's descendants have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs a command to its end.
///
/// # Errors
/// It could not be started, or ended without success.
pub async fn run(words: &[String], variables: &[(&str, String)]) -> Result<(), ChildError> {
    run_until(words, variables, std::future::pending()).await.map(drop)
}

/// Runs a command until it exits or `cancel` completes. In the second case, the command and its descendants get SIGTERM, and
/// are killed if they do not exit. Returns whether the command exited by itself.
///
/// # Errors
/// It could not be started, or ended by itself without success.
pub async fn run_until(
    words: &[String],
    variables: &[(&str, String)],
    cancel: impl Future<Output = ()>,
) -> Result<bool, ChildError> {
    run_child(
        words,
        Environment::with(variables),
        None,
        Orphans::Left,
        async || std::future::pending().await,
        cancel.map(|()| None),
    )
    .await
}

/// Works like [`run_until`], for the one command that a process is there to run. After a signal from `stops` the
/// command may take its time, and has ended only when all that it started has. This includes processes whose parent has
/// ended. If this process is killed, a [`guard`] ends the command.
///
/// # Errors
/// It could not be started, or ended by itself without success.
pub async fn supervise(
    words: &[String],
    environment: Environment<'_>,
    stops: impl AsyncFnMut() -> Stop,
    cancel: impl Future<Output = ()>,
) -> Result<bool, ChildError> {
    supervise_with_deadline(words, environment, stops, cancel.map(|()| None)).await
}

/// Works like [`supervise`]. `cancel` may return the time at which the command must be killed, even if that shortens its grace
/// period.
///
/// # Errors
/// As [`supervise`].
pub async fn supervise_with_deadline(
    words: &[String],
    environment: Environment<'_>,
    stops: impl AsyncFnMut() -> Stop,
    cancel: impl Future<Output = Option<Instant>>,
) -> Result<bool, ChildError> {
    // This makes the process the parent of every descendant whose own parent ends.
    let _ = set_child_subreaper(Some(getpid()));
    run_child(words, environment, None, Orphans::Adopted, stops, cancel).await
}

/// Whether the orphans that this process has adopted count as part of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Orphans {
    Adopted,
    Left,
}

async fn run_child(
    words: &[String],
    environment: Environment<'_>,
    last_line: Option<&LastLine>,
    orphans: Orphans,
    mut stops: impl AsyncFnMut() -> Stop,
    cancel: impl Future<Output = Option<Instant>>,
) -> Result<bool, ChildError> {
    let [program, ..] = words else { return Ok(true) };
    let mut guard = (orphans == Orphans::Adopted).then(start_guard).flatten();
    let mark = guard.as_ref().and_then(|(guard, _)| guard.mark());
    let variables = &[environment.variables, mark.as_slice()].concat();
    let (mut child, _started) = start(words, Environment { variables, ..environment }, last_line)?;
    if let (Some((guard, _)), Some(command)) = (&mut guard, pid_of(&child)) {
        guard.assign(command);
    }

    let mut descendants = Vec::new();
    let ended = async {
        let mut is_stop_requested = false;
        let status = loop {
            tokio::select! {
                biased;
                stop = stops() => {
                    is_stop_requested |= !matches!(stop, Stop::Forward(_));
                    match stop {
                        Stop::Interrupt => {}
                        Stop::Quit => send(&child, Signal::QUIT),
                        Stop::Forward(signal) => send(&child, signal),
                        Stop::Terminate => {
                            terminate(&child);
                            break child.wait().await;
                        }
                    }
                }
                status = child.wait() => break status,
            }
        };

        // A signal to the whole group can end the child before this process has seen it.
        if is_stop_requested || status.as_ref().is_ok_and(|status| status.signal().is_some()) {
            // A shell ends at the signal without passing it on, and the program that it runs would go on working.
            terminate_descendants(&child, orphans, &mut descendants).await;
        }
        status
    };
    tokio::select! {
        never = reap_orphans(), if orphans == Orphans::Adopted => match never {},
        status = ended => check_status(program, status).map(|()| true),
        deadline = cancel => {
            terminate_all(&mut child, orphans, &mut descendants, deadline).await;
            Ok(false)
        }
    }
}

/// Runs a line with `sh -c`, and ends it with all that it started when `stop` is ready or the time is over.
///
/// # Errors
/// The reason why it did not succeed, for the user.
pub async fn run_shell_command(
    line: &str,
    variables: &[(&str, String)],
    last_line: Option<&LastLine>,
    timeout: Duration,
    stop: impl Future<Output = ()>,
) -> Result<(), String> {
    let words = ["sh", "-c", line].map(str::to_owned);
    let mut is_stopped = false;
    let cancel = async { is_stopped = tokio::time::timeout(timeout, stop).await.is_ok() };

    match run_child(
        &words,
        Environment::with(variables),
        last_line,
        Orphans::Left,
        std::future::pending,
        cancel.map(|()| None),
    )
    .await
    {
        Ok(true) => Ok(()),
        Ok(false) if is_stopped => Err("it was interrupted".to_owned()),
        Ok(false) => Err(format!("it did not exit within {}", duration_text(timeout))),
        Err(fault) => Err(fault.message),
    }
}

/// Replaces this process with the command (`exec`), which thus inherits the input and gets the signals. Returns only on
/// failure.
pub fn replace_process(words: &[String], environment: Environment<'_>) -> ChildError {
    spawn_error(&words[0], &command_of(words, environment).as_std_mut().exec())
}

fn command_of(words: &[String], Environment { variables, withheld }: Environment<'_>) -> Command {
    let [program, arguments @ ..] = words else { unreachable!("callers look for a program") };
    let mut command = Command::new(word::os_string(program));
    command.args(arguments.iter().map(|argument| word::os_string(argument)));
    for name in withheld {
        command.env_remove(name);
    }
    command.envs(variables.iter().map(|(name, value)| (*name, word::os_string(value))));
    command
}

fn start(
    words: &[String],
    environment: Environment<'_>,
    last_line: Option<&LastLine>,
) -> Result<(Child, Option<Started>), ChildError> {
    let output = || if last_line.is_some() { Stdio::piped() } else { Stdio::inherit() };
    let mut command = command_of(words, environment);
    command.stdin(Stdio::null()).stdout(output()).stderr(output());

    // The lock keeps `reap_orphans` from taking the exit code of a child that ends at once.
    let mut started = started();
    let mut child = command.spawn().map_err(|error| spawn_error(&words[0], &error))?;
    let pid = pid_of(&child).map(|pid| pid.as_raw_nonzero().get());
    started.extend(pid);

    if let Some(last_line) = last_line {
        last_line.follow(&mut child);
    }
    Ok((child, pid.map(Started)))
}

fn start_guard() -> Option<(Guard, Started)> {
    let mut started = started();
    let guard = Guard::start()?;
    let entry = Started(guard.pid());
    started.insert(guard.pid());
    Some((guard, entry))
}

fn spawn_error(program: &str, error: &io::Error) -> ChildError {
    ChildError { code: 1, message: start_error(program, error) }
}

fn check_status(program: &str, status: io::Result<ExitStatus>) -> Result<(), ChildError> {
    let status = status.map_err(|error| spawn_error(program, &error))?;
    if status.success() {
        return Ok(());
    }
    Err(ChildError { code: status.code().unwrap_or(SIGNALED), message: status_text(status) })
}

/// Sends SIGTERM to a child.
pub fn terminate(child: &Child) {
    send(child, Signal::TERM);
}

fn send(child: &Child, signal: Signal) {
    if let Some(pid) = pid_of(child) {
        // It fails only when the child ended meanwhile.
        let _ = kill_process(pid, signal);
    }
}

/// `None` once the child was waited for, so the number cannot belong to another process yet.
fn pid_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(i32::try_from(child.id()?).ok()?)
}

/// Terminates a child and its descendants, because a shell's commands would outlive the shell. `descendants` holds the
/// processes that the child is known to have started, even if it has exited since.
async fn terminate_all(child: &mut Child, orphans: Orphans, descendants: &mut Vec<Process>, deadline: Option<Instant>) {
    // The child is stopped while its descendants are listed. Otherwise it could start a process that is missed.
    send(child, Signal::STOP);
    descendants.extend(find_descendants(child, orphans));
    descendants.iter().for_each(|process| process.send(Signal::TERM));
    terminate(child);
    send(child, Signal::CONT);

    let ended = async {
        let _ = child.wait().await;
        wait_for_exit(descendants).await;
        terminate_descendants(child, orphans, descendants).await;
    };
    let grace_end = Instant::now() + GRACE_PERIOD;
    if tokio::time::timeout_at(deadline.map_or(grace_end, |deadline| deadline.min(grace_end)), ended).await.is_err() {
        kill_all(child, orphans, descendants);
        let _ = child.wait().await;
    }
}

/// Asks the processes that a child has started to end, and waits for them. Then it does the same with those that they
/// started meanwhile.
async fn terminate_descendants(child: &Child, orphans: Orphans, descendants: &mut Vec<Process>) {
    loop {
        *descendants = find_descendants(child, orphans);
        if descendants.is_empty() {
            return;
        }
        descendants.iter().for_each(|process| process.send(Signal::TERM));
        wait_for_exit(descendants).await;
    }
}

/// Kills a child and its descendants. A process can start another one just before it dies, so this repeats until it finds no
/// new one.
fn kill_all(child: &mut Child, orphans: Orphans, descendants: &mut Vec<Process>) {
    loop {
        let alive = descendants.iter().filter(|process| process.is_alive()).map(|process| process.pid);
        let mut later: Vec<Process> =
            alive.flat_map(Process::descendants_of).chain(find_descendants(child, orphans)).collect();
        later.retain(|process| descendants.iter().all(|known| known.pid != process.pid));

        let _ = child.start_kill();
        descendants.iter().chain(&later).for_each(|process| process.send(Signal::KILL));
        if later.is_empty() {
            return;
        }
        descendants.append(&mut later);
    }
}

/// Returns the processes that a child has started, as far as they can be found. Other children, such as checks, are not
/// among them.
fn find_descendants(child: &Child, orphans: Orphans) -> Vec<Process> {
    let mut descendants: Vec<Process> = pid_of(child).into_iter().flat_map(Process::descendants_of).collect();
    if orphans == Orphans::Adopted {
        let (own, started) = (getpid().as_raw_nonzero().get(), started());
        let others = all_pids().filter(|pid| !started.contains(pid)).filter_map(Process::read);
        for orphan in others.filter(|process| process.parent == own) {
            descendants.push(orphan);
            descendants.extend(Process::descendants_of(orphan.pid));
        }
    }
    descendants
}

/// Collects the exit codes of adopted processes, which would otherwise stay as zombies.
async fn reap_orphans() -> Infallible {
    if let Ok(mut ends) = signal(SignalKind::child()) {
        while ends.recv().await.is_some() {
            // The call fails for every process that is not a child of this one.
            let started = started();
            for pid in all_pids().filter(|pid| !started.contains(pid)).filter_map(Pid::from_raw) {
                let _ = waitpid(Some(pid), WaitOptions::NOHANG);
            }
        }
    }
    std::future::pending().await
}

async fn wait_for_exit(descendants: &[Process]) {
    while descendants.iter().any(Process::is_alive) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn status_text(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => match usize::try_from(signal).ok().and_then(|signal| SIGNALS.get(signal)) {
            Some(name) => format!("signal: {name}"),
            None => format!("signal: signal {signal}"),
        },
        (None, None) => status.to_string(),
    }
}

fn start_error(program: &str, error: &io::Error) -> String {
    if program.is_empty() {
        return "exec: no command".to_owned();
    }
    if error.kind() == io::ErrorKind::NotFound && !program.contains('/') {
        return format!("exec: \"{program}\": executable file not found in $PATH");
    }
    format!("fork/exec {program}: {}", io_text::reason(error))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::fs;

    /// Processes that were started with this argument.
    fn count(argument: &str) -> usize {
        let entries = fs::read_dir("/proc").expect("Linux has it").flatten();
        let has_it = |line: Vec<u8>| line.split(|&byte| byte == 0).any(|word| word == argument.as_bytes());
        entries
            .filter_map(|entry| fs::read(entry.path().join("cmdline")).ok())
            .filter(|line| has_it(line.clone()))
            .count()
    }

    /// When a lock is lost, the signal goes to everything that the command started. With `sh -c`, the shell's children
    /// would otherwise work on under the next holder of the lock.
    #[tokio::test]
    async fn what_a_shell_started_ends_with_it() {
        let seconds = format!("300.{}", std::process::id());
        // One that heeds the signal, and one that does not.
        let script = format!("sleep {seconds} & (trap '' TERM; exec sleep {seconds}) & wait");
        let words = ["sh", "-c", &script].map(str::to_owned);
        let both_run = async {
            while count(&seconds) < 2 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        assert_eq!(run_until(&words, &[], both_run).await, Ok(false));
        let ended = async {
            while count(&seconds) > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(10 * GRACE_PERIOD, ended).await.expect("both were ended");
    }
}
