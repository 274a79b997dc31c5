//! How the task of an HTTP/1 connection learns that the server stops.

use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::watch;
use tokio::task::coop::Unconstrained;

/// The server's stop, for a connection's task: who waits for it is looked at again only when something changed, since a request
/// polls this several times.
pub(super) struct Stop<'a, F> {
    changes: &'a watch::Receiver<bool>,
    /// Not bound by the task's budget: once that is used up, nothing would wake the task when the stop comes.
    coming: Pin<&'a mut Unconstrained<F>>,
    is_awaited: bool,
}

impl<'a, F: Future> Stop<'a, F> {
    /// `coming` waits for what `changes` tells of.
    pub(super) fn new(changes: &'a watch::Receiver<bool>, coming: Pin<&'a mut Unconstrained<F>>) -> Self {
        Self { changes, coming, is_awaited: false }
    }

    /// Not to be asked again once it has come.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_awaited && !self.changes.has_changed().unwrap_or(true) {
            return Poll::Pending;
        }
        self.is_awaited = true;
        self.coming.as_mut().poll(cx).map(drop)
    }
}
