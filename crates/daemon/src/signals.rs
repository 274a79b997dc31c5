//! The signals that stop a server, and those that it ignores.

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals that end a server.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

/// Signals that a Go program ignores, but that would kill this process by default.
const IGNORED: [i32; 7] =
    [libc::SIGUSR1, libc::SIGUSR2, libc::SIGALRM, libc::SIGVTALRM, libc::SIGPROF, libc::SIGIO, libc::SIGXFSZ];

/// Makes the process ignore the signals that etcd ignores, such as SIGUSR1. Must be called in a Tokio runtime.
pub fn ignore_signals() -> std::io::Result<()> {
    // Tokio keeps a signal handler installed after its listener is dropped.
    IGNORED.into_iter().try_for_each(|number| signal(SignalKind::from_raw(number)).map(drop))
}

impl StopSignals {
    /// Catches SIGTERM and SIGINT so that they do not kill the process, and ignores the signals that etcd ignores.
    pub fn listen() -> std::io::Result<Self> {
        ignore_signals()?;
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for the next stop signal and returns its name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "terminated",
            _ = self.interrupt.recv() => "interrupt",
        }
    }
}
