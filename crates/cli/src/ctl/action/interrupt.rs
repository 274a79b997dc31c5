//! The wish of the user or the system that the process ends.
//!
//! Not here: what is put in order before it does. The invariant: once made, a [`Interrupt`] keeps the signals from
//! ending the process by themselves.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::ctl::failure::Failure;

/// Listens for the signals that ask a process to end.
pub(crate) struct Interrupt {
    interrupt: Signal,
    terminate: Signal,
}

impl Interrupt {
    /// Begins to listen.
    ///
    /// # Errors
    /// The system does not let this process listen.
    pub(crate) fn listen() -> Result<Self, Failure> {
        let listen = |kind| signal(kind).map_err(|error| Failure::failed(error.to_string()));
        Ok(Self { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    /// Waits for a signal.
    pub(crate) async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// Waits for a signal that must be passed on to a child. That leaves out Ctrl-C, which a terminal sends to the child, too.
    pub(crate) async fn terminated(&mut self) {
        // SIGHUP would end this process and leave its child running, unless `nohup` has made it harmless.
        let hangup = (!is_ignored(SignalKind::hangup())).then(|| signal(SignalKind::hangup()).ok()).flatten();
        tokio::select! {
            _ = self.terminate.recv() => {}
            Some(()) = async { hangup?.recv().await } => {}
        }
    }
}

/// Returns whether this process ignores a signal, as far as Linux shows that.
fn is_ignored(kind: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (kind.as_raw_value() - 1) & 1 == 1)
}

/// Returns when the process was asked to end.
pub(crate) async fn interrupted() {
    match Interrupt::listen() {
        Ok(mut interrupt) => interrupt.wait().await,
        // Without a handler the signals end the process by themselves.
        Err(_) => std::future::pending().await,
    }
}
