//! State that every thread of a member can read at any time: the clock and the node's latest status. This module also
//! defines the errors with which a call can fail.

use parking_lot::Mutex;
use quorate_consensus::api::{NodeStatus, Refusal};
use quorate_net::grpc::failure::{LEARNER_NOT_READY, NO_LEADER, STOPPED, TOO_MANY_REQUESTS};
use quorate_net::grpc::status::{Code, Status};
use quorate_store::error::Error as StoreError;
use quorate_store::meta::feature_level::FeatureLevel;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use thiserror::Error;
use tokio::sync::watch;

/// The reason why a call failed. Each variant maps to a gRPC status, with etcd's text if etcd has the same error.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CallError {
    /// The store rejected the request.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The node cannot serve the request. Nothing was changed.
    #[error("refused: {0:?}")]
    Refused(Refusal),
    /// The call timed out. Its command may still take effect.
    #[error("etcdserver: request timed out")]
    TimedOut,
    /// Someone has removed, moved or replaced this member's files. Nothing was changed.
    #[error(
        "quorate: this member refuses writes, because its data directory was removed, moved or replaced while it ran"
    )]
    Displaced,
    /// The command is too new for the cluster's feature level, so a member with an older release might not understand
    /// it. Nothing was changed.
    #[error("quorate: {}{obstacles}", needed.requirement())]
    LevelTooLow {
        /// The feature level that the command needs.
        needed: FeatureLevel,
        /// The end of the error message. It names the members that keep the cluster from raising its feature level,
        /// with one clause for each member, such as `; m2 runs 0.2.0`. The text may be empty.
        obstacles: Box<str>,
    },
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Store(error) => error.into(),
            CallError::Refused(Refusal::NoLeader) => NO_LEADER,
            CallError::Refused(Refusal::TooManyRequests) => TOO_MANY_REQUESTS,
            CallError::Refused(Refusal::LeaderChanged) => Self::new(Code::Unavailable, "etcdserver: leader changed"),
            CallError::Refused(Refusal::Stopped) => STOPPED,
            CallError::Refused(Refusal::LearnerNotReady) => LEARNER_NOT_READY,
            CallError::Refused(Refusal::MemberNotFound) => StoreError::MemberNotFound.into(),
            CallError::Displaced => Self::new(Code::Unavailable, error.to_string()),
            CallError::LevelTooLow { .. } => Self::new(Code::FailedPrecondition, error.to_string()),
            CallError::TimedOut => Self::new(Code::Unavailable, "etcdserver: request timed out"),
        }
    }
}

/// A monotonic clock that counts milliseconds since the process started.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    begin: Instant,
}

impl Clock {
    pub fn start() -> Self {
        Self { begin: Instant::now() }
    }

    pub fn now_ms(self) -> u64 {
        u64::try_from(self.begin.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the instant from which [`Self::now_ms`] returns `ms`.
    pub(crate) fn instant_at(self, ms: u64) -> Instant {
        self.begin + Duration::from_millis(ms)
    }
}

/// The node's latest status, readable by every thread. Subscribers are woken when the node's view of the cluster
/// changes, for example when a new leader is elected. They are not woken when only the log grows.
#[derive(Clone)]
pub struct StatusBoard {
    view: watch::Sender<NodeStatus>,
    figures: Arc<Figures>,
    lagging: Arc<Mutex<Vec<u64>>>,
}

/// Status fields that are read or written so often that they are kept in atomics.
struct Figures {
    is_newest: AtomicBool,
    is_plain_learner: AtomicBool,
    term: AtomicU64,
    commit: AtomicU64,
    last_index: AtomicU64,
}

impl StatusBoard {
    pub fn new(status: NodeStatus) -> Self {
        let figures = Figures {
            is_newest: AtomicBool::new(status.is_newest),
            is_plain_learner: AtomicBool::new(status.is_learner && !status.is_replica),
            term: AtomicU64::new(status.term),
            commit: AtomicU64::new(status.commit),
            last_index: AtomicU64::new(status.last_index),
        };
        Self { view: watch::Sender::new(status), figures: Arc::new(figures), lagging: Arc::default() }
    }

    /// Publishes a new view of the cluster and wakes the subscribers.
    pub fn publish(&self, status: NodeStatus) {
        self.figures.is_plain_learner.store(status.is_learner && !status.is_replica, Ordering::Release);
        self.figures.term.store(status.term, Ordering::Release);
        self.figures.is_newest.store(status.is_newest, Ordering::Release);
        self.publish_log(&status);
        self.view.send_replace(status);
    }

    /// Updates the commit index and the last log index without waking the subscribers.
    pub fn publish_log(&self, status: &NodeStatus) {
        self.figures.commit.store(status.commit, Ordering::Relaxed);
        self.figures.last_index.store(status.last_index, Ordering::Relaxed);
    }

    /// Publishes the result of [`quorate_consensus::Node::lagging_members`].
    pub(crate) fn publish_lagging(&self, members: Vec<u64>) {
        *self.lagging.lock() = members;
    }

    pub(crate) fn is_lagging(&self, member: u64) -> bool {
        self.lagging.lock().contains(&member)
    }

    pub fn read(&self) -> NodeStatus {
        NodeStatus {
            commit: self.figures.commit.load(Ordering::Relaxed),
            last_index: self.figures.last_index.load(Ordering::Relaxed),
            ..*self.view.borrow()
        }
    }

    /// Returns whether the local store is known to be up to date, so that a linearizable read needs no read index.
    pub fn is_newest(&self) -> bool {
        self.figures.is_newest.load(Ordering::Acquire)
    }

    pub fn is_plain_learner(&self) -> bool {
        self.figures.is_plain_learner.load(Ordering::Acquire)
    }

    pub fn term(&self) -> u64 {
        self.figures.term.load(Ordering::Acquire)
    }

    pub fn subscribe(&self) -> watch::Receiver<NodeStatus> {
        self.view.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_etcds() {
        for (error, code, text) in [
            (CallError::Refused(Refusal::NoLeader), Code::Unavailable, "etcdserver: no leader"),
            (CallError::Refused(Refusal::TooManyRequests), Code::ResourceExhausted, "etcdserver: too many requests"),
            (CallError::Refused(Refusal::LeaderChanged), Code::Unavailable, "etcdserver: leader changed"),
            (CallError::Refused(Refusal::Stopped), Code::Unavailable, "etcdserver: server stopped"),
            (CallError::TimedOut, Code::Unavailable, "etcdserver: request timed out"),
        ] {
            assert_eq!(Status::from(error), Status::new(code, text));
        }
    }
}
