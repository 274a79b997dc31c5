//! The processes of this machine, as Linux shows them in `/proc`.

use std::fs;

use rustix::process::{Pid, Signal, kill_process};

pub(super) fn all_pids() -> impl Iterator<Item = i32> {
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// A process, identified by its pid and its start time, because pids are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: Pid,
    pub(super) parent: i32,
    start_time: u64,
}

impl Process {
    /// Reads a process from `/proc`. Returns `None` if it is gone or is a zombie.
    pub(super) fn read(pid: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The program's name, which precedes the fields, may contain spaces and parentheses.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let ends = matches!(*fields.first()?, "Z" | "X");
        let (parent, start_time) = (fields.get(1)?.parse().ok()?, fields.get(19)?.parse().ok()?);
        Pid::from_raw(pid).filter(|_| !ends).map(|pid| Self { pid, parent, start_time })
    }

    /// Returns all descendants of a process.
    pub(super) fn descendants_of(root: Pid) -> Vec<Self> {
        let all: Vec<Self> = all_pids().filter_map(Self::read).collect();
        let mut found: Vec<Self> = Vec::new();
        let mut parents = vec![root];
        while let Some(parent) = parents.pop() {
            let children = all.iter().filter(|process| process.parent == parent.as_raw_nonzero().get());
            let children: Vec<Self> = children.filter(|process| !found.contains(process)).copied().collect();
            parents.extend(children.iter().map(|process| process.pid));
            found.extend(children);
        }
        found
    }

    /// Returns a name that no other process has until the machine restarts.
    pub(super) fn name(&self) -> String {
        format!("{}-{}", self.pid.as_raw_nonzero(), self.start_time)
    }

    /// Returns whether the process was started with this `NAME=VALUE`.
    pub(super) fn has_variable(&self, variable: &str) -> bool {
        let variables = fs::read(format!("/proc/{}/environ", self.pid.as_raw_nonzero())).unwrap_or_default();
        variables.split(|byte| *byte == 0).any(|each| each == variable.as_bytes())
    }

    pub(super) fn is_alive(&self) -> bool {
        Self::read(self.pid.as_raw_nonzero().get()).is_some_and(|process| process.start_time == self.start_time)
    }

    pub(super) fn send(&self, signal: Signal) {
        if self.is_alive() {
            let _ = kill_process(self.pid, signal);
        }
    }
}
