//! Tells the task of an HTTP/1 connection that the server stops.

use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::watch;
use tokio::task::coop::Unconstrained;

/// The stop signal, made cheap to poll: each request polls it several times, so the future is polled only after a
/// change.
pub(super) struct Stop<'a, F> {
    changes: &'a watch::Receiver<bool>,
    /// Exempt from tokio's cooperative budget. If it were polled with the budget used up, it would not register its waker.
    stopping: Pin<&'a mut Unconstrained<F>>,
    is_registered: bool,
}

impl<'a, F: Future> Stop<'a, F> {
    /// Wraps `stopping`, a future that waits on the same channel as `changes`.
    pub(super) fn new(changes: &'a watch::Receiver<bool>, stopping: Pin<&'a mut Unconstrained<F>>) -> Self {
        Self { changes, stopping, is_registered: false }
    }

    /// Returns `Ready` once the server stops. It must not be called again after that.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_registered && !self.changes.has_changed().unwrap_or(true) {
            return Poll::Pending;
        }
        self.is_registered = true;
        self.stopping.as_mut().poll(cx).map(drop)
    }
}
