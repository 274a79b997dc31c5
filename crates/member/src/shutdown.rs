//! The end of the process: after a failure at once, after a signal in order.

use quorate_go_compat::io_text;
use quorate_telemetry::logging::FATAL;
use std::fmt::Display;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Logs why the process cannot go on, and ends it with code 1. Nothing is written after it.
pub fn die(what: &str, error: &dyn Display) -> ! {
    tracing::error!(target: FATAL, error = error.to_string(), "{what}");
    std::process::exit(1)
}

/// The value of a step without which the process cannot go on. If the step failed, see [`die`].
pub fn or_die<T>(result: Result<T, impl Display>, what: &str) -> T {
    result.unwrap_or_else(|error| die(what, &error))
}

/// Why something failed, with all its causes; the operating system's in the words that Go programs use.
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

/// Whether systemd has started this process.
fn is_service() -> bool {
    std::env::var_os("INVOCATION_ID").is_some()
}

/// The signals that end a server.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

/// Signals that mean nothing to a Go program, and would end this one.
const IGNORED: [i32; 6] = [libc::SIGUSR1, libc::SIGUSR2, libc::SIGALRM, libc::SIGVTALRM, libc::SIGPROF, libc::SIGIO];

/// From here on they do nothing. Needs a runtime.
pub fn pass_over_signals() -> std::io::Result<()> {
    // A handler stays when its listener goes.
    IGNORED.into_iter().try_for_each(|number| signal(SignalKind::from_raw(number)).map(drop))
}

impl StopSignals {
    /// From here on they no longer kill the process, nor do those that etcd passes over.
    pub fn listen() -> std::io::Result<Self> {
        pass_over_signals()?;
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// Waits for the next one; its name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "terminated",
            _ = self.interrupt.recv() => "interrupt",
        }
    }
}
