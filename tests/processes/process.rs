//! Starts programs for a test, and makes sure that no process or file outlives it.

use std::ffi::OsStr;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

pub(crate) const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");

/// The deadline of every wait. It only ends a hang.
pub(crate) const HANG: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How much of its log a server shows when a test fails.
const LOG_LINES: usize = 20;

/// Returns a command that the caller's shell cannot point at a real cluster, or at a proxy.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).stdin(Stdio::null());
    command
}

/// Runs a command to its end, and returns its standard output, or all that it printed if it failed.
pub(crate) fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().expect("the program starts");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    if output.status.success() { Ok(stdout) } else { Err(format!("{}: {stdout}{stderr}", output.status)) }
}

/// Polls until `attempt` succeeds.
#[track_caller]
pub(crate) fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + HANG;
    loop {
        match attempt() {
            Ok(found) => return found,
            Err(reason) => assert!(Instant::now() < deadline, "still waiting for {what}: {reason}"),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns two free ports, for clients and for peers, on a loopback address that no other server has. Outgoing connections
/// come from 127.0.0.1, so none of them can take a port before the server does.
pub(crate) fn free_addresses() -> [SocketAddr; 2] {
    static HOSTS: AtomicU8 = AtomicU8::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    let host = Ipv4Addr::new(127, high.max(1), low, HOSTS.fetch_add(1, Ordering::Relaxed));

    let listeners = [(); 2].map(|()| TcpListener::bind((host, 0)).expect("a loopback port is free"));
    listeners.map(|listener| listener.local_addr().expect("the listener is bound"))
}

/// A temporary directory, which is removed when it is dropped.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    pub(crate) fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("quorate-{name}-{}", std::process::id()));
        std::fs::create_dir(&path).expect("the temporary directory is writable");
        Self(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A process in the background, which gets SIGKILL when it is dropped.
pub(crate) struct Process {
    pub(crate) child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts the command, and appends its standard error to `log`.
    pub(crate) fn start(command: &mut Command, log: &Path) -> Self {
        let file = File::options().create(true).append(true).open(log).expect("the log is writable");
        Self { child: command.stderr(file).spawn().expect("the program starts"), log: log.to_owned() }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();

        if std::thread::panicking() {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            println!(
                "{} ends with:\n{}",
                self.log.display(),
                lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
            );
        }
    }
}
