//! Listens for the signals that ask the process to exit.
//!
//! While an [`Interrupt`] exists, its signals do not terminate the process, so the caller can clean up first.

use std::future::poll_fn;
use std::task::Poll;

use rustix::process::Signal as Number;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::child::Stop;
use crate::failure::Failure;

/// The signals beyond SIGINT and SIGTERM that operators send to a service, and that would end this process on the spot.
const OTHERS: [(SignalKind, Stop); 4] = [
    (SignalKind::hangup(), Stop::Terminate),
    (SignalKind::quit(), Stop::Quit),
    (SignalKind::user_defined1(), Stop::Forward(Number::USR1)),
    (SignalKind::user_defined2(), Stop::Forward(Number::USR2)),
];

/// Listens for SIGINT and SIGTERM, and on request for the `OTHERS`.
pub struct Interrupt {
    interrupt: Signal,
    terminate: Signal,
    others: Vec<(Signal, Stop)>,
}

impl Interrupt {
    /// Begins to listen for the two signals that etcdctl handles.
    ///
    /// # Errors
    /// The system does not let this process listen.
    pub fn listen() -> Result<Self, Failure> {
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            others: Vec::new(),
        })
    }

    /// Also listens for the `OTHERS`, except for a SIGHUP that `nohup` has made harmless. A
    /// command that leaves a key or a child behind needs this.
    ///
    /// # Errors
    /// The system does not let this process listen.
    pub fn listen_for_all() -> Result<Self, Failure> {
        let heeded = OTHERS.into_iter().filter(|&(kind, _)| kind != SignalKind::hangup() || !is_ignored(kind));
        let others = heeded.map(|(kind, stop)| Ok((listen(kind)?, stop))).collect::<Result<_, Failure>>()?;
        Ok(Self { others, ..Self::listen()? })
    }

    /// Works like [`Self::listen_for_all`], but returns SIGHUP apart, for a command that it does not end.
    ///
    /// # Errors
    /// The system does not let this process listen.
    pub fn listen_with_separate_hangup() -> Result<(Self, Signal), Failure> {
        let mut interrupt = Self::listen_for_all()?;
        interrupt.others.retain(|(_, stop)| *stop != Stop::Terminate);
        Ok((interrupt, listen(SignalKind::hangup())?))
    }

    /// Waits for a signal that asks for the end.
    pub async fn wait(&mut self) {
        while matches!(self.next().await, Stop::Forward(_)) {}
    }

    /// Waits for a signal, and returns what it means for a child.
    pub async fn next(&mut self) -> Stop {
        let other = poll_fn(|context| {
            let mut others = self.others.iter_mut();
            others
                .find_map(|(signal, stop)| signal.poll_recv(context).is_ready().then_some(*stop))
                .map_or(Poll::Pending, Poll::Ready)
        });
        tokio::select! {
            _ = self.interrupt.recv() => Stop::Interrupt,
            _ = self.terminate.recv() => Stop::Terminate,
            stop = other => stop,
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
pub async fn interrupted() {
    match Interrupt::listen() {
        Ok(mut interrupt) => interrupt.wait().await,
        // Without a handler the signals end the process by themselves.
        Err(_) => std::future::pending().await,
    }
}
