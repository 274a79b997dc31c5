//! Aborts calls that could otherwise run forever, such as watches. Such a call is aborted when the server stops or is
//! displaced, or when the client requires a leader and this member has none. If that client waits for events, its call is also
//! aborted when the member stops applying entries.

use super::write_blocker::APPLY_STALLED;
use super::{ApiState, Reply, Request};
use futures::stream::poll_fn;
use quorate_net::grpc::body::ChunkStream;
use quorate_net::grpc::failure::{NO_LEADER, STOPPED};
use quorate_net::grpc::status::Status;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// If the client requires a leader, its call fails when this many checks in a row find none. The checks are one
/// election timeout apart. etcd does the same.
const CHECKS_WITHOUT_LEADER_MAX: u32 = 3;

/// Detects when a streaming call must end. It must end if the server stops, or if the client requires a leader and this
/// member has had none for too long.
pub struct AbortSignal {
    api: Arc<ApiState>,
    stopped: Pin<Box<dyn Future<Output = Status> + Send>>,
    /// Timer for checking periodically that this member has a leader. It is `None` if the client does not require a
    /// leader.
    leader_checks: Option<Interval>,
    checks_without_leader: u32,
    /// The number of consecutive checks at which this member's apply loop was stalled. It is `None` if the call needs no events.
    checks_while_stalled: Option<u32>,
}

/// Waits until the server stops or is displaced, and returns the error for that.
async fn stopped(api: Arc<ApiState>) -> Status {
    let mut stopping = api.settings.stopping.clone();
    tokio::select! {
        // A dropped sender also means that the server stops.
        _ = stopping.wait_for(|stop| *stop) => STOPPED,
        error = api.handle.displaced() => error.into(),
    }
}

/// Returns a timer that ticks every `period`, starting one period from now. A late tick delays the following ticks.
pub fn periodic_timer(period: Duration) -> Interval {
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

impl Request {
    /// Waits for `future` without a timeout. Fails if the server stops or is displaced first.
    pub async fn unless_stopped<T>(&self, future: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        tokio::select! {
            outcome = future => outcome,
            status = stopped(self.api.clone()) => Err(status),
        }
    }
}

impl AbortSignal {
    /// Starts to monitor whether the server stops and, if `request` requires a leader, whether this member has one.
    pub fn new(request: &Request) -> Self {
        Self {
            api: request.api.clone(),
            stopped: Box::pin(stopped(request.api.clone())),
            leader_checks: request.require_leader.then(|| periodic_timer(request.api.settings.election_timeout)),
            checks_without_leader: 0,
            checks_while_stalled: None,
        }
    }

    /// Works like [`AbortSignal::new`], for a call that waits for events. A member that applies no entries has no events, so a
    /// client that requires a leader gets an error and can try another member. Lease renewals do not use this, because they need
    /// no disk.
    pub fn for_events(request: &Request) -> Self {
        Self { checks_while_stalled: Some(0), ..Self::new(request) }
    }

    /// Polls for the error that ends the call:
    /// - `STOPPED` when the server stops, or the reason why it is displaced.
    /// - `NO_LEADER` when the client requires a leader and this member has had none for too long.
    /// - `APPLY_STALLED` when such a client waits for events, and this member has applied no entries for as long.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        if let Poll::Ready(status) = self.stopped.as_mut().poll(cx) {
            // A finished future must not be polled again.
            self.stopped = Box::pin(stopped(self.api.clone()));
            return Poll::Ready(status);
        }

        if let Some(timer) = &mut self.leader_checks {
            while timer.poll_tick(cx).is_ready() {
                let leaderless = self.api.handle.status().leader == 0;
                self.checks_without_leader = if leaderless { self.checks_without_leader + 1 } else { 0 };
                if self.checks_without_leader >= CHECKS_WITHOUT_LEADER_MAX {
                    return Poll::Ready(NO_LEADER);
                }

                if let Some(checks) = &mut self.checks_while_stalled {
                    *checks = if self.api.is_apply_stalled() { *checks + 1 } else { 0 };
                    if *checks >= CHECKS_WITHOUT_LEADER_MAX {
                        return Poll::Ready(APPLY_STALLED);
                    }
                }
            }
        }
        Poll::Pending
    }

    /// Wraps a stream so that it fails when the server stops, or when the client requires a leader and this member has
    /// had none for too long.
    pub fn wrap(mut self, mut stream: ChunkStream) -> Reply {
        Reply::Stream(Box::pin(poll_fn(move |cx| match self.poll(cx) {
            Poll::Ready(status) => Poll::Ready(Some(Err(status))),
            Poll::Pending => stream.as_mut().poll_next(cx),
        })))
    }
}
