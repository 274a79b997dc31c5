//! A change to one key, in the form that all its watchers share.

use crate::error::DiskError;
use crate::kv::encode;
use crate::kv::revision::Revision;
use crate::mvcc::state::{Core, Source, decode_key_value, visible};
use crate::storage::revlog::{Location, SegmentSet};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};

/// The bytes that an event counts in a queue beyond those of its key-value.
pub(super) const OVERHEAD_BYTES: usize = 64;

/// A change and its two encoded forms, with and without the previous value. Each form is encoded on first use and then
/// cached.
#[derive(Debug)]
pub(crate) struct EventRecord {
    /// The revision of the change (etcd's main revision, which all changes of a transaction share).
    pub(crate) main: i64,
    /// Whether the key was deleted.
    pub(crate) deletion: bool,
    key_value: Bytes,
    /// Size of the key's previous record, or 0 if there is none. It may also be 0 if no watcher of the event wants that record.
    pub(super) previous_bytes: u32,
    /// The sub revision of a change whose record was corrupt. `key_value` then holds only the key, so that only the watchers
    /// of this key have to wait or end.
    pub(super) unread_sub: Option<u32>,
    was_queued: AtomicBool,
    plain: OnceLock<Bytes>,
    with_previous: OnceLock<Bytes>,
    /// The place of the previous record. It cannot change while anybody holds the files; see [`Self::pin_previous`].
    pinned: Mutex<Option<(Weak<SegmentSet>, Location)>>,
}

impl EventRecord {
    /// Creates an event from the payload of a stored record.
    pub(crate) fn new(main: i64, deletion: bool, key_value: Bytes, previous_bytes: u32) -> Self {
        Self {
            main,
            deletion,
            key_value,
            previous_bytes,
            unread_sub: None,
            was_queued: AtomicBool::new(false),
            plain: OnceLock::new(),
            with_previous: OnceLock::new(),
            pinned: Mutex::new(None),
        }
    }

    /// Marks the event as queued, and returns how many bytes of memory that adds. The first call returns the event's
    /// size plus an estimate for its cached encodings. Later calls return 0, because all queues share one copy of the
    /// event.
    pub(super) fn note_queued(&self) -> usize {
        if self.was_queued.load(Relaxed) {
            return 0;
        }
        self.was_queued.store(true, Relaxed);
        self.encoded_memory()
    }

    /// Returns roughly how many bytes the event occupies together with its encoded form.
    pub(super) fn encoded_memory(&self) -> usize {
        2 * self.bytes() + self.previous_bytes as usize
    }

    /// Returns the key that changed.
    pub(crate) fn key(&self) -> &[u8] {
        encode::key_of(&self.key_value)
    }

    /// Works like [`Self::key`], for maps whose keys are `Bytes`.
    pub(super) fn shared_key(&self) -> Bytes {
        self.key_value.slice_ref(self.key())
    }

    /// Returns whether both are records of the same change.
    pub(super) fn is_same_change(&self, other: &Self) -> bool {
        (self.main, self.deletion, self.unread_sub) == (other.main, other.deletion, other.unread_sub)
            && self.key_value == other.key_value
    }

    /// Returns whether this change created the key.
    fn is_creation(&self) -> bool {
        !self.deletion
            && decode_key_value(self.key_value.clone()).is_ok_and(|key_value| key_value.create_revision == self.main)
    }

    /// Returns roughly how many bytes the event occupies in a queue.
    pub(crate) fn bytes(&self) -> usize {
        self.key_value.len() + OVERHEAD_BYTES
    }

    /// Returns the encoded `mvccpb.Event`, with the previous value if `previous` is set. Fails if that value cannot be
    /// read, because an event without it would claim that the key had no previous value.
    pub(crate) fn encoded(&self, previous: bool, core: &Core) -> Result<Bytes, DiskError> {
        let form = if previous { &self.with_previous } else { &self.plain };
        if let Some(encoded) = form.get() {
            return Ok(encoded.clone());
        }
        let encoded = self.encode(previous, core)?;
        Ok(form.get_or_init(|| encoded).clone())
    }

    /// Reads a change whose record was corrupt, and may have been repaired since.
    pub(super) fn read_again(&self, sub: u32, core: &Core) -> Result<Self, DiskError> {
        let revision = Revision { main: self.main, sub: sub.into() };
        let read = Source::Shared(core).read(|state| Some(state.index.get(self.key()).find(revision)?.1))?;
        let key_value =
            read.ok_or_else(|| DiskError::corrupt("store", 0, "a broken record that was compacted since"))?;
        Ok(Self::new(self.main, self.deletion, key_value, self.previous_bytes))
    }

    /// Returns whether [`Self::encoded`] would need no more memory.
    pub(super) fn is_encoded(&self, previous: bool) -> bool {
        if previous { &self.with_previous } else { &self.plain }.get().is_some()
    }

    /// Finds the previous record, and returns the files that hold it. As long as the caller keeps them, no compaction
    /// changes [`Self::pinned_length`] or [`Self::put_pinned`].
    pub(super) fn pin_previous(&self, core: &Core) -> Option<Arc<SegmentSet>> {
        let mut pinned = self.pinned.lock();
        if let Some(view) = pinned.as_ref().and_then(|(view, _)| view.upgrade()) {
            return Some(view);
        }

        let state = core.state.read();
        let has_previous = self.main > state.compact_revision && !self.is_creation();
        let version = visible(state.index.get(self.key()), self.main - 1).filter(|_| has_previous);
        *pinned = version.map(|version| (Arc::downgrade(&state.view), version.location));
        version.map(|_| state.view.clone())
    }

    /// Returns the length of the encoded event, without reading anything.
    pub(super) fn pinned_length(&self, previous: bool) -> usize {
        let before = self.pinned.lock().as_ref().filter(|_| previous).map(|(_, location)| location.key_value_bytes());
        encode::event_length(&self.key_value, self.deletion.then_some(self.main), before)
    }

    /// Appends the encoded event to `out`, without keeping a copy.
    pub(super) fn put_pinned(&self, previous: bool, out: &mut Vec<u8>) -> Result<(), DiskError> {
        let pinned = self.pinned.lock().clone().filter(|_| previous);
        let before = pinned.and_then(|(view, location)| Some(view.upgrade()?.read(location))).transpose()?;
        let before = before.as_ref().map(|record| &record.key_value[..]);
        encode::put_event(out, &self.key_value, self.deletion.then_some(self.main), before);
        Ok(())
    }

    fn encode(&self, previous: bool, core: &Core) -> Result<Bytes, DiskError> {
        if let Some(sub) = self.unread_sub {
            return self.read_again(sub, core)?.encode(previous, core);
        }

        // As in etcd, an event has no previous value if that value is compacted, or if the change creates the key. A
        // creation needs its own check, because a transaction may delete a key and then put it again. That put creates
        // the key, but the lookup at `main - 1` below would still find the old value.
        let has_previous = previous && !self.is_creation();
        let before = if has_previous { Source::Shared(core).key_value_at(self.key(), self.main - 1)? } else { None };
        Ok(encode::event(&self.key_value, self.deletion.then_some(self.main), before.as_deref()))
    }
}
