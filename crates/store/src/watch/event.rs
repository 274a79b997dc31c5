//! One change, as all its watchers share it.

use crate::encode;
use crate::error::DiskError;
use crate::state::{Core, decode_key_value};
use bytes::Bytes;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A change and its encoded forms; each form is made at most once, whoever needs it first.
#[derive(Debug)]
pub(crate) struct EventRecord {
    /// The revision.
    pub(crate) main: i64,
    /// Whether the key was deleted.
    pub(crate) deletion: bool,
    key_value: Bytes,
    /// The size of the record that the key had before.
    pub(super) previous_bytes: u32,
    was_queued: AtomicBool,
    plain: OnceLock<Bytes>,
    with_previous: OnceLock<Bytes>,
}

impl EventRecord {
    /// From the stored record.
    pub(crate) fn new(main: i64, deletion: bool, key_value: Bytes, previous_bytes: u32) -> Self {
        let (was_queued, plain, with_previous) = (AtomicBool::new(false), OnceLock::new(), OnceLock::new());
        Self { main, deletion, key_value, previous_bytes, was_queued, plain, with_previous }
    }

    /// The memory that one more queue keeps alive with it: all its forms for the first queue, and nothing for the others.
    pub(super) fn note_queued(&self) -> usize {
        if self.was_queued.load(Relaxed) {
            return 0;
        }
        self.was_queued.store(true, Relaxed);
        2 * self.bytes() + self.previous_bytes as usize
    }

    /// The key.
    pub(crate) fn key(&self) -> Bytes {
        self.key_value.slice_ref(encode::key_of(&self.key_value))
    }

    /// Whether the key was made by this change.
    fn is_creation(&self) -> bool {
        !self.deletion
            && decode_key_value(self.key_value.clone()).is_ok_and(|key_value| key_value.create_revision == self.main)
    }

    /// Roughly what it costs in a queue.
    pub(crate) fn bytes(&self) -> usize {
        self.key_value.len() + 64
    }

    /// The encoded `mvccpb.Event`. Fails when the previous value is wanted and cannot be read: to leave it out would say
    /// that there was none.
    pub(crate) fn encoded(&self, previous: bool, core: &Core) -> Result<Bytes, DiskError> {
        let form = if previous { &self.with_previous } else { &self.plain };
        if let Some(encoded) = form.get() {
            return Ok(encoded.clone());
        }
        let encoded = self.encode(previous, core)?;
        Ok(form.get_or_init(|| encoded).clone())
    }

    /// The same, without keeping it for other watchers.
    pub(super) fn encode(&self, previous: bool, core: &Core) -> Result<Bytes, DiskError> {
        // As in etcd an event goes without its previous value when that is compacted away, or when the key is made: also
        // if the same transaction deleted it first.
        let has_previous = previous && !self.is_creation();
        let before = if has_previous { core.state.read().key_value_at(&self.key(), self.main - 1)? } else { None };
        Ok(encode::event(&self.key_value, self.deletion.then_some(self.main), before.as_deref()))
    }
}
