//! A guard process that stops a command if this process is killed, because another client then gets the command's lock.
//!
//! The guard reads a pipe, which the kernel closes however this process exits. A signal at the parent's death would
//! reach only a shell, and not the program that it runs. The guard starts before the command, which carries its mark in
//! the environment. So a command is found even if this process is killed before it could name it.

use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use rustix::process::{Pid, Signal};

use super::process::{Process, all_pids};
use super::{GRACE_PERIOD, POLL_INTERVAL};

/// The name under which the program is a guard.
pub const NAME: &str = "quorate-guard";

/// The variable by which a guard knows the processes of its command.
const MARK: &str = "QUORATE_GUARD";

/// A running guard. Dropping it ends the guard, and spares the command.
pub(super) struct Guard(Child);

impl Guard {
    /// Starts a guard. Returns `None` on a system without Linux's `/proc`.
    pub(super) fn start() -> Option<Self> {
        // The link leads to this program even after an upgrade has replaced its file.
        let mut guard = Command::new("/proc/self/exe");
        // In a group of its own, it gets no Ctrl-C.
        guard.arg0(NAME).process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        guard.spawn().ok().map(Self)
    }

    /// Returns the variable that the command is to get.
    pub(super) fn mark(&self) -> Option<(&'static str, String)> {
        Some((MARK, Process::read(self.pid())?.name()))
    }

    /// Names the command, which may clear its environment as `sudo` does.
    pub(super) fn assign(&mut self, command: Pid) {
        if let (Some(pipe), Some(command)) = (&mut self.0.stdin, Process::read(command.as_raw_nonzero().get())) {
            let _ = pipe.write_all(command.name().as_bytes());
        }
    }

    pub(super) fn pid(&self) -> i32 {
        self.0.id().cast_signed()
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The guard's `main`.
pub fn main() -> i32 {
    let Some(own) = Process::read(std::process::id().cast_signed()) else { return 1 };
    let mut command = String::new();
    let _ = std::io::stdin().read_to_string(&mut command);

    let mark = format!("{MARK}={}", own.name());
    let is_guarded = |process: &Process| process.name() == command || process.has_variable(&mark);
    let guarded = || all_pids().filter_map(Process::read).filter(is_guarded);
    let mut descendants = freeze(guarded());
    for signal in [Signal::TERM, Signal::CONT] {
        descendants.iter().for_each(|process| process.send(signal));
    }

    let signaled_at = Instant::now();
    while descendants.iter().any(Process::is_alive) && signaled_at.elapsed() < GRACE_PERIOD {
        std::thread::sleep(POLL_INTERVAL);
    }
    descendants = freeze(descendants.into_iter().chain(guarded()));
    descendants.iter().for_each(|process| process.send(Signal::KILL));
    0
}

/// Pauses processes and all that they have started, so that none of them can start another one unseen. Returns them
/// all.
fn freeze(roots: impl Iterator<Item = Process>) -> Vec<Process> {
    let mut descendants: Vec<Process> = roots.filter(Process::is_alive).collect();
    loop {
        descendants.iter().for_each(|process| process.send(Signal::STOP));
        let known = descendants.len();
        for process in descendants.iter().flat_map(|process| Process::descendants_of(process.pid)).collect::<Vec<_>>() {
            if descendants.iter().all(|other| other.pid != process.pid) {
                descendants.push(process);
            }
        }
        if descendants.len() == known {
            return descendants;
        }
    }
}
