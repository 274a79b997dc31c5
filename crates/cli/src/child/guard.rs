//! A second process that ends a command if this process is killed, since the command's lock or lease is then given to another.
//!
//! The guard reads a pipe, which the kernel closes however this process ends. A signal at the parent's death would reach only a
//! shell, and not the program that it runs.

use std::io::Read;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use rustix::process::{Pid, Signal};

use super::process::Process;
use super::{GRACE, LOOK_PAUSE};

/// The name under which the program is a guard.
pub const NAME: &str = "quorate-guard";

/// A running guard. Dropping it ends the guard, and spares the command.
pub(super) struct Guard(Child);

impl Guard {
    /// Starts the guard of a command. Returns `None` on a system without Linux's `/proc`.
    pub(super) fn start(command: Pid) -> Option<Self> {
        // The link leads to this program even after an upgrade has replaced its file.
        let mut guard = Command::new("/proc/self/exe");
        guard.arg0(NAME).arg(command.as_raw_nonzero().to_string());
        // In a group of its own, it gets no Ctrl-C.
        guard.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        guard.spawn().ok().map(Self)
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

/// The guard's `main`. Its one argument is the command's process id.
pub fn main(arguments: &[String]) -> i32 {
    let Some(command) = arguments.first().and_then(|pid| Process::read(pid.parse().ok()?)) else { return 1 };
    let _ = std::io::stdin().read_to_end(&mut Vec::new());

    let mut family = freeze(vec![command]);
    for signal in [Signal::TERM, Signal::CONT] {
        family.iter().for_each(|process| process.send(signal));
    }

    let asked = Instant::now();
    while family.iter().any(Process::is_alive) && asked.elapsed() < GRACE {
        std::thread::sleep(LOOK_PAUSE);
    }
    family = freeze(family);
    family.iter().for_each(|process| process.send(Signal::KILL));
    0
}

/// Pauses processes and all that they have started, so that none of them can start another one unseen. Returns them all.
fn freeze(mut family: Vec<Process>) -> Vec<Process> {
    family.retain(Process::is_alive);
    loop {
        family.iter().for_each(|process| process.send(Signal::STOP));
        let known = family.len();
        for process in family.iter().flat_map(|process| Process::below(process.pid)).collect::<Vec<_>>() {
            if family.iter().all(|other| other.pid != process.pid) {
                family.push(process);
            }
        }
        if family.len() == known {
            return family;
        }
    }
}
