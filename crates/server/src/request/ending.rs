//! What ends an answer that has no end of its own: the server stops, or a leader that the caller insists on is gone.

use super::{Gate, Reply, Request};
use futures::stream::poll_fn;
use quorate_net::grpc::body::ChunkStream;
use quorate_net::grpc::failure::{NO_LEADER, STOPPED};
use quorate_net::grpc::status::Status;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// Looks, an election timeout apart, that must find no leader before a caller is told (as in etcd).
const LOOKS_WITHOUT_LEADER_MAX: u32 = 3;

/// Watches for the end.
pub(crate) struct Ending {
    gate: Arc<Gate>,
    stopped: Pin<Box<dyn Future<Output = ()> + Send>>,
    leader_looks: Option<Interval>,
    looks_without_leader: u32,
}

/// Returns when the server stops.
async fn stopped(mut stopping: watch::Receiver<bool>) {
    // A sender that is gone means the same.
    let _ = stopping.wait_for(|stop| *stop).await;
}

/// Ticks a period apart, for the first time one period from now. A late tick delays the next one.
pub(crate) fn every(period: Duration) -> Interval {
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

impl Request {
    /// Waits for an answer for as long as that takes, but not longer than the server serves.
    pub(crate) async fn unless_stopped<T>(&self, answer: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        tokio::select! {
            outcome = answer => outcome,
            () = stopped(self.stopping()) => Err(STOPPED),
        }
    }
}

impl Ending {
    /// Of a request.
    pub(crate) fn new(request: &Request) -> Self {
        Self {
            gate: request.gate.clone(),
            stopped: Box::pin(stopped(request.stopping.clone())),
            leader_looks: request.require_leader.then(|| every(request.gate.settings.election_timeout)),
            looks_without_leader: 0,
        }
    }

    /// Ready when the answer must end, with what its caller is told.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        if self.stopped.as_mut().poll(cx).is_ready() {
            return Poll::Ready(STOPPED);
        }
        if let Some(looks) = &mut self.leader_looks {
            while looks.poll_tick(cx).is_ready() {
                let leaderless = self.gate.backend.status().leader == 0;
                self.looks_without_leader = if leaderless { self.looks_without_leader + 1 } else { 0 };
                if self.looks_without_leader >= LOOKS_WITHOUT_LEADER_MAX {
                    return Poll::Ready(NO_LEADER);
                }
            }
        }
        Poll::Pending
    }

    /// An answer that ends when it must.
    pub(crate) fn limit(mut self, mut stream: ChunkStream) -> Reply {
        Reply::Stream(Box::pin(poll_fn(move |cx| match self.poll(cx) {
            Poll::Ready(status) => Poll::Ready(Some(Err(status))),
            Poll::Pending => stream.as_mut().poll_next(cx),
        })))
    }
}
