//! The node's latest status, which every thread of a member can read at any time.

use parking_lot::Mutex;
use quorate_consensus::api::NodeStatus;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::watch;

/// The node's latest status, readable by every thread. Subscribers are woken when the node's view of the cluster
/// changes, for example when a new leader is elected. They are not woken when only the log grows.
#[derive(Clone)]
pub struct SharedStatus {
    view: watch::Sender<NodeStatus>,
    atomics: Arc<AtomicFields>,
    lagging: Arc<Mutex<Vec<u64>>>,
}

/// Status fields that are read or written so often that they are kept in atomics.
struct AtomicFields {
    is_up_to_date: AtomicBool,
    is_plain_learner: AtomicBool,
    term: AtomicU64,
    commit: AtomicU64,
    last_index: AtomicU64,
}

impl SharedStatus {
    pub fn new(status: NodeStatus) -> Self {
        let atomics = AtomicFields {
            is_up_to_date: AtomicBool::new(status.is_up_to_date),
            is_plain_learner: AtomicBool::new(status.is_learner && !status.is_replica),
            term: AtomicU64::new(status.term),
            commit: AtomicU64::new(status.commit),
            last_index: AtomicU64::new(status.last_index),
        };
        Self { view: watch::Sender::new(status), atomics: Arc::new(atomics), lagging: Arc::default() }
    }

    /// Publishes a new view of the cluster and wakes the subscribers.
    pub fn publish(&self, status: NodeStatus) {
        self.atomics.is_plain_learner.store(status.is_learner && !status.is_replica, Ordering::Release);
        self.atomics.term.store(status.term, Ordering::Release);
        self.atomics.is_up_to_date.store(status.is_up_to_date, Ordering::Release);
        self.publish_log(&status);
        self.view.send_replace(status);
    }

    /// Updates the commit index and the last log index without waking the subscribers.
    pub fn publish_log(&self, status: &NodeStatus) {
        self.atomics.commit.store(status.commit, Ordering::Relaxed);
        self.atomics.last_index.store(status.last_index, Ordering::Relaxed);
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
            commit: self.atomics.commit.load(Ordering::Relaxed),
            last_index: self.atomics.last_index.load(Ordering::Relaxed),
            ..*self.view.borrow()
        }
    }

    /// Returns whether the local store is known to be up to date, so that a linearizable read needs no read index.
    pub fn is_up_to_date(&self) -> bool {
        self.atomics.is_up_to_date.load(Ordering::Acquire)
    }

    pub fn is_plain_learner(&self) -> bool {
        self.atomics.is_plain_learner.load(Ordering::Acquire)
    }

    pub fn term(&self) -> u64 {
        self.atomics.term.load(Ordering::Acquire)
    }

    pub fn subscribe(&self) -> watch::Receiver<NodeStatus> {
        self.view.subscribe()
    }
}
