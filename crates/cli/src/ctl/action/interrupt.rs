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

    /// Waits for the signal that comes to this process alone. What a terminal sends comes to its children, too.
    pub(crate) async fn terminated(&mut self) {
        self.terminate.recv().await;
    }
}

/// Returns when the process was asked to end.
pub(crate) async fn interrupted() {
    match Interrupt::listen() {
        Ok(mut interrupt) => interrupt.wait().await,
        // Without a handler the signals end the process by themselves.
        Err(_) => std::future::pending().await,
    }
}
