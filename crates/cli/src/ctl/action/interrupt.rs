//! Listens for the signals that ask the process to end.
//!
//! While an [`Interrupt`] exists, its signals do not end the process, so the caller can put things in order first.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::child::Stop;
use crate::ctl::failure::Failure;

/// Listens for SIGINT and SIGTERM, and on request for SIGHUP.
pub(crate) struct Interrupt {
    interrupt: Signal,
    terminate: Signal,
    hangup: Option<Signal>,
}

impl Interrupt {
    /// Begins to listen for the two signals that etcdctl handles.
    ///
    /// # Errors
    /// The system does not let this process listen.
    pub(crate) fn listen() -> Result<Self, Failure> {
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hangup: None,
        })
    }

    /// Also listens for SIGHUP, unless `nohup` has made it harmless. A command that leaves a key or a child behind needs this.
    ///
    /// # Errors
    /// The system does not let this process listen.
    pub(crate) fn listen_with_hangup() -> Result<Self, Failure> {
        let hangup = (!is_ignored(SignalKind::hangup())).then(|| listen(SignalKind::hangup())).transpose()?;
        Ok(Self { hangup, ..Self::listen()? })
    }

    /// Waits for a signal.
    pub(crate) async fn wait(&mut self) {
        self.next().await;
    }

    /// Waits for a signal, and returns what it means for a child.
    pub(crate) async fn next(&mut self) -> Stop {
        tokio::select! {
            _ = self.interrupt.recv() => Stop::Interrupt,
            _ = self.terminate.recv() => Stop::Terminate,
            Some(()) = async { self.hangup.as_mut()?.recv().await } => Stop::Terminate,
        }
    }
}

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::failed(error.to_string()))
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
