//! Holds snapshots while they pass between threads: the latest snapshot that was built for sending, and a received
//! snapshot that waits to be installed.

use parking_lot::Mutex;
use quorate_store::storage::persist::Received;
use quorate_store::store::BuiltSnapshot;
use std::sync::Arc;

/// Holds at most one outgoing and one incoming snapshot.
#[derive(Default)]
pub struct SnapshotRoom {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    built: Option<Arc<BuiltSnapshot>>,
    arrived: Option<Received>,
    is_receiving: bool,
}

/// The exclusive right to receive a snapshot. Dropping this guard releases the right.
pub struct Receiving(Arc<SnapshotRoom>);

impl Drop for Receiving {
    fn drop(&mut self) {
        self.0.state.lock().is_receiving = false;
    }
}

impl SnapshotRoom {
    /// Stores a newly built snapshot in place of the previous one.
    pub fn keep_built(&self, built: BuiltSnapshot) {
        self.state.lock().built = Some(Arc::new(built));
    }

    /// Returns the latest built snapshot, if its applied index is exactly `index`.
    pub fn built_at(&self, index: u64) -> Option<Arc<BuiltSnapshot>> {
        self.state.lock().built.clone().filter(|built| built.checkpoint.applied_index == index)
    }

    /// Removes the latest built snapshot, if its applied index is exactly `index`. Returns it, so that the caller chooses where
    /// its files are closed.
    pub(crate) fn take_built(&self, index: u64) -> Option<Arc<BuiltSnapshot>> {
        self.state.lock().built.take_if(|built| built.checkpoint.applied_index == index)
    }

    /// Claims the right to receive a snapshot. Returns `None` while another snapshot is arriving or waits to be
    /// installed, because a new transfer deletes the files of the previous transfer.
    pub fn begin_receiving(self: &Arc<Self>) -> Option<Receiving> {
        let mut state = self.state.lock();
        if state.arrived.is_some() || state.is_receiving {
            return None;
        }
        state.is_receiving = true;
        Some(Receiving(self.clone()))
    }

    /// Discards the received snapshot, because Raft did not accept it.
    pub fn discard_arrived(&self) {
        self.state.lock().arrived = None;
    }

    /// Stores a completely received snapshot until it is installed.
    pub fn keep_arrived(&self, received: Received) {
        self.state.lock().arrived = Some(received);
    }

    /// Takes the received snapshot, if its applied index is exactly `index`.
    pub fn take_arrived(&self, index: u64) -> Option<Received> {
        self.state.lock().arrived.take_if(|received| received.checkpoint.applied_index == index)
    }
}
