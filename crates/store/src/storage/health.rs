//! The health of a store: sound, damaged or quarantined.
//!
//! A *damaged* store has corrupt records. Their versions exist, but their values cannot be read, so only the requests that need
//! those values fail or wait. A *quarantined* store cannot be trusted at all, and serves nothing until it is replaced.

use crate::kv::revision::Revision;
use crate::storage::key_index::Version;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};

/// The index entry of a corrupt record.
pub(crate) struct DamagedRecord {
    pub(crate) key: Bytes,
    pub(crate) version: Version,
    /// The latest copy from another member, if the corrupt bytes could not prove it right. A second, equal copy confirms it.
    pub(crate) unconfirmed_copy: Option<Bytes>,
}

/// The known damage of a store. The locks here are taken last, and never held across a read of a file.
#[derive(Default)]
pub(crate) struct Health {
    /// The first finding since the store was last sound.
    reason: Mutex<Option<String>>,
    /// Every request reads this flag, so it is an atomic. It changes only under the lock of `reason`.
    is_quarantined: AtomicBool,
    /// The corrupt records that are in use, as of the latest examination.
    pub(crate) wanted: Mutex<BTreeMap<Revision, DamagedRecord>>,
}

impl Health {
    pub(crate) fn is_sound(&self) -> bool {
        self.reason.lock().is_none()
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        self.is_quarantined.load(Acquire)
    }

    /// Returns why the store is not sound.
    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.lock().clone()
    }

    pub(crate) fn note_damage(&self, finding: &dyn ToString) {
        self.reason.lock().get_or_insert_with(|| finding.to_string());
    }

    pub(crate) fn quarantine(&self, finding: &str) {
        let mut reason = self.reason.lock();
        reason.get_or_insert_with(|| finding.to_owned());
        self.is_quarantined.store(true, Release);
    }

    /// Notes that all records in use can be read. That does not end a quarantine.
    pub(crate) fn note_repaired(&self) {
        self.reason.lock().take_if(|_| !self.is_quarantined());
    }

    /// Notes that another store has taken this one's place.
    pub(crate) fn note_replaced(&self) {
        self.wanted.lock().clear();
        let mut reason = self.reason.lock();
        *reason = None;
        self.is_quarantined.store(false, Release);
    }
}
