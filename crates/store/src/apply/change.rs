//! Writes the puts and deletions of one command as one revision.
//!
//! Every write to a key passes through here. That keeps the revision log, the key index, the leases, the usage of
//! limited prefixes, the state's digest and the watch events consistent with each other.

use crate::error::DiskError;
use crate::kv::range::KeyRange;
use crate::kv::revision::Revision;
use crate::mvcc::state::{State, visible};
use crate::storage::key_index::Version;
use crate::storage::revlog::RevLog;
use crate::watch::EventRecord;
use bytes::Bytes;
use std::ops::ControlFlow;

/// The writes of one command. The first write opens a new revision; a command without writes leaves the revision
/// unchanged.
pub(crate) struct Change<'a> {
    pub(crate) state: &'a mut State,
    log: &'a mut RevLog,
    /// Collects the events for watchers. It is `None` if there are no watchers, or if they will read these changes from
    /// the store's history instead.
    events: Option<&'a mut Vec<EventRecord>>,
    scratch: &'a mut Vec<u8>,
    /// The encoded `Author` message, which says who made the change. It is stored in each record, and may be empty.
    author: &'a [u8],
    /// Number of keys written so far, which is also the next sub-revision.
    changes: u32,
    /// Number of range deletions. As in etcd, a range counts once, however many keys it holds.
    pub(crate) deletes: u64,
    pub(crate) put: u64,
    /// Total size of the encoded key-values that were put.
    pub(crate) put_bytes: u64,
}

impl<'a> Change<'a> {
    pub(crate) fn new(
        state: &'a mut State,
        log: &'a mut RevLog,
        events: Option<&'a mut Vec<EventRecord>>,
        scratch: &'a mut Vec<u8>,
        author: &'a [u8],
    ) -> Self {
        Self { state, log, events, scratch, author, changes: 0, deletes: 0, put: 0, put_bytes: 0 }
    }

    /// Returns the revision and sub-revision of the next write. The first call increments the store's revision.
    fn next_revision(&mut self) -> Revision {
        if self.changes == 0 {
            self.state.revision += 1;
        }
        let revision = Revision { main: self.state.revision, sub: i64::from(self.changes) };
        self.changes += 1;
        revision
    }

    pub(crate) fn put(&mut self, key: &Bytes, value: &[u8], lease: i64) -> Result<(), DiskError> {
        let revision = self.next_revision();
        let before = visible(self.state.index.get(key), revision.main);
        let create_revision = before.map_or(revision.main, |version| version.create_revision);
        let version = before.map_or(0, |version| version.version) + 1;

        self.record(key, Version { create_revision, version, lease, ..Version::deletion(revision) }, value)?;
        self.state.leases.move_key(key, before.map_or(0, |version| version.lease), lease);
        self.put += 1;
        self.put_bytes += self.scratch.len() as u64;
        Ok(())
    }

    /// Deletes all keys in the range, and returns their number.
    pub(crate) fn delete_range(&mut self, range: &KeyRange) -> Result<i64, DiskError> {
        self.deletes += 1;
        let current = self.state.revision;
        let mut keys = Vec::new();
        self.state.walk(range, current, &mut |key, version| {
            keys.extend(version.map(|version| (Bytes::copy_from_slice(key), version.lease)));
            ControlFlow::Continue(())
        });

        for (key, lease) in &keys {
            let deletion = Version::deletion(self.next_revision());
            self.record(key, deletion, &[])?;
            self.state.leases.move_key(key, *lease, 0);
        }
        Ok(keys.len() as i64)
    }

    /// Appends a new version of a key to the revision log and the key index, adds it to the state's digest, and creates
    /// its watch event. Leaves the encoded key-value in `scratch`.
    fn record(&mut self, key: &Bytes, version: Version, value: &[u8]) -> Result<(), DiskError> {
        let at = version.revision();
        let deletion = version.is_deletion();
        self.scratch.clear();
        version.put_key_value(self.scratch, key, value);
        let location = self.log.append(at, deletion, self.scratch, self.author)?;
        let version = Version { location, ..version };
        let previous = self.state.index.append(key, version);
        self.state.queue_order.note(key, previous, version);

        if !self.state.limits.0.is_empty() {
            let size = |version: Version| (!version.is_deletion()).then(|| version.stored_bytes(key));
            self.state.limits.note(key, previous.and_then(size), size(version));
        }

        // Readers find records through `state.view`, their view of the log's segment files. Update it if the append has
        // started a new file.
        let view = self.log.view();
        if !std::sync::Arc::ptr_eq(&view, &self.state.view) {
            self.state.view = view;
        }

        let (stamp, length) = at.bucket_key(deletion);
        self.state.digest(&stamp[..length]);
        self.state.digest(self.scratch);

        if let Some(events) = &mut self.events {
            let previous_bytes = previous.map_or(0, |previous| previous.location.length);
            events.push(EventRecord::new(at.main, deletion, Bytes::copy_from_slice(self.scratch), previous_bytes));
        }
        Ok(())
    }
}
