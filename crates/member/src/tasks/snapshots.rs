//! Holds snapshots while they pass between threads: the latest snapshot that was built for sending, and a received
//! snapshot that waits to be installed.

use parking_lot::Mutex;
use quorate_store::storage::persist::Received;
use quorate_store::store::BuiltSnapshot;
use std::sync::Arc;
use tokio::sync::watch;

/// Holds at most one outgoing and one incoming snapshot.
#[derive(Default)]
pub struct SnapshotSlots {
    state: Mutex<State>,
    /// The highest term in which a leader has offered a snapshot.
    offered_term: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    built: Option<Arc<BuiltSnapshot>>,
    arrived: Option<Received>,
    is_receiving: bool,
    /// Whether a transfer has begun since the last clean-up, so that its files may be left.
    needs_clean_up: bool,
}

impl State {
    /// Returns whether a snapshot is arriving or waits to be installed.
    fn is_in_use(&self) -> bool {
        self.is_receiving || self.arrived.is_some()
    }
}

/// The exclusive right to receive a snapshot. Dropping this guard releases the right.
pub struct ReceiveGuard(Arc<SnapshotSlots>);

impl Drop for ReceiveGuard {
    fn drop(&mut self) {
        self.0.state.lock().is_receiving = false;
    }
}

impl SnapshotSlots {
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

    /// Notes that a snapshot of `term` is offered. The returned future ends once a later leader has offered one, after which Raft
    /// would discard this one. A snapshot that replaces a corrupt store has the term 0, and is never outdated.
    pub fn note_offer(&self, term: u64) -> impl Future<Output = ()> + use<> {
        self.offered_term.send_modify(|offered| *offered = term.max(*offered));
        let mut offered = self.offered_term.subscribe();
        async move { drop(offered.wait_for(|offered| (1..*offered).contains(&term)).await) }
    }

    /// Claims the right to receive a snapshot. Returns `None` while another snapshot is arriving or waits to be
    /// installed, because a new transfer deletes the files of the previous transfer.
    pub fn begin_receiving(self: &Arc<Self>) -> Option<ReceiveGuard> {
        let mut state = self.state.lock();
        if state.is_in_use() {
            return None;
        }
        (state.is_receiving, state.needs_clean_up) = (true, true);
        Some(ReceiveGuard(self.clone()))
    }

    /// Claims the same right in order to delete the files of a snapshot that was not installed. Returns `None` if there can be no
    /// such files, or if they are still in use.
    pub(crate) fn begin_clean_up(self: &Arc<Self>) -> Option<ReceiveGuard> {
        let mut state = self.state.lock();
        if !state.needs_clean_up || state.is_in_use() {
            return None;
        }
        (state.is_receiving, state.needs_clean_up) = (true, false);
        Some(ReceiveGuard(self.clone()))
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

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_store::storage::revlog::RevLogConfig;
    use quorate_store::store::{Bootstrap, Store, StoreConfig};
    use quorate_testing::MemoryDisk;

    #[test]
    fn only_the_offer_of_a_later_leader_outdates_a_snapshot() {
        let slots = SnapshotSlots::default();
        let offers = [0, 4, 5, 5, 3, 0].map(|term| slots.note_offer(term));
        let outdated = offers.map(|offer| futures::FutureExt::now_or_never(offer).is_some());
        assert_eq!(outdated, [false, true, false, false, true, false]);
    }

    #[test]
    fn the_files_of_a_snapshot_are_deleted_only_after_it_is_discarded() {
        let (disk, slots) = (MemoryDisk::new(), Arc::new(SnapshotSlots::default()));
        let config = StoreConfig { revlog: RevLogConfig { segment_bytes: 1 << 20, buffer_bytes: 4096 } };
        let store = Store::open(disk.handle(), "store", config, Bootstrap::default()).unwrap();
        let own_files = disk.paths();
        assert!(slots.begin_clean_up().is_none(), "nothing has arrived");

        let receiving = slots.begin_receiving().unwrap();
        let (mut source, mut sink) = (store.snapshot().source().unwrap(), store.receive().unwrap());
        while let Some(piece) = source.next().unwrap() {
            sink.write(&piece).unwrap();
        }
        assert!(slots.begin_clean_up().is_none(), "the transfer goes on");
        slots.keep_arrived(sink.finish().unwrap());
        drop(receiving);
        assert!(slots.begin_clean_up().is_none(), "the snapshot may be installed");
        assert_ne!(disk.paths(), own_files);

        slots.discard_arrived();
        let cleaning = slots.begin_clean_up().unwrap();
        assert!(slots.begin_receiving().is_none(), "the clean-up would delete its files");
        store.delete_received().unwrap();
        drop(cleaning);
        assert_eq!(disk.paths(), own_files);
        assert!(slots.begin_clean_up().is_none(), "nothing is left");
    }
}
