//! Ends the process: immediately after a fatal error, or gracefully after a signal.

use quorate_go_compat::io_text;
use quorate_telemetry::logging::FATAL;
use std::fmt::Display;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Logs why the process cannot go on, and ends it with code 1. Nothing is written after it.
pub fn die(what: &str, error: &dyn Display) -> ! {
    tracing::error!(target: FATAL, error = error.to_string(), "{what}");
    std::process::exit(1)
}

/// Returns the value of a step that the process cannot run without. Calls [`die`] if the step failed.
pub fn or_die<T>(result: Result<T, impl Display>, what: &str) -> T {
    result.unwrap_or_else(|error| die(what, &error))
}

/// Formats an error with all its causes. Operating system errors are worded as in Go programs.
pub fn reason(error: &anyhow::Error) -> String {
    let word = |cause: &(dyn std::error::Error + 'static)| match cause.downcast_ref::<std::io::Error>() {
        Some(failed) if failed.kind() == std::io::ErrorKind::ReadOnlyFilesystem && is_service() => {
            format!("{} (add the folder to the service's ReadWritePaths=)", io_text::reason(failed))
        }
        Some(failed) => io_text::reason(failed),
        None => cause.to_string(),
    };
    error.chain().map(word).collect::<Vec<_>>().join(": ")
}

/// Returns whether systemd started this process.
fn is_service() -> bool {
    std::env::var_os("INVOCATION_ID").is_some()
}

/// The signals that end a server.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

/// Signals that a Go program ignores, but that would kill this process by default.
const IGNORED: [i32; 6] = [libc::SIGUSR1, libc::SIGUSR2, libc::SIGALRM, libc::SIGVTALRM, libc::SIGPROF, libc::SIGIO];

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
