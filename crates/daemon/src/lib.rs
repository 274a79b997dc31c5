//! The duties of a long-running process towards its operating system: signals, systemd, and its limits of memory and
//! open files.
//!
//! Members and proxies share this crate. It does not know what the process serves.

mod cgroup;
mod service;
mod signals;

pub use cgroup::memory_limit;
pub use service::{notify_ready, notify_status, reason};
pub use signals::{StopSignals, ignore_signals};

/// Raises the limit of open files as far as the system allows. Each client and each segment takes one.
pub fn raise_open_files() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    // If this fails, the lower limit stays in force.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
}
