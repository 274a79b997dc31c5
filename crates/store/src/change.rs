//! One revision in the making: every put and delete of a command lands here, in the log, the index, the leases, the
//! digest and the events together.

use crate::error::DiskError;
use crate::key_index::Version;
use crate::range::KeyRange;
use crate::revision::Revision;
use crate::revlog::RevLog;
use crate::state::{State, visible};
use crate::watch::EventRecord;
use bytes::Bytes;
use std::ops::ControlFlow;

/// The changes of one command. The first one opens a new revision; without any the revision stays what it is.
pub(crate) struct Change<'a> {
    pub(crate) state: &'a mut State,
    log: &'a mut RevLog,
    /// Where events go; `None` when nobody watches.
    events: Option<&'a mut Vec<EventRecord>>,
    scratch: &'a mut Vec<u8>,
    /// Changes so far.
    changes: u32,
    /// Ranges that were to be deleted, whatever they held: as etcd counts.
    pub(crate) deletes: u64,
    pub(crate) put: u64,
    /// Encoded bytes of what was put.
    pub(crate) put_bytes: u64,
}

impl<'a> Change<'a> {
    pub(crate) fn new(
        state: &'a mut State,
        log: &'a mut RevLog,
        events: Option<&'a mut Vec<EventRecord>>,
        scratch: &'a mut Vec<u8>,
    ) -> Self {
        Self { state, log, events, scratch, changes: 0, deletes: 0, put: 0, put_bytes: 0 }
    }

    /// Opens the revision at the first change; answers the change's own place.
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
        let before = visible(self.state.index.get(key), revision.main).copied();
        let create_revision = before.map_or(revision.main, |version| version.create_revision);
        let version = before.map_or(0, |version| version.version) + 1;
        self.record(key, Version { create_revision, version, lease, ..Version::deletion(revision) }, value)?;
        self.state.leases.move_key(key, before.map_or(0, |version| version.lease), lease);
        self.put += 1;
        self.put_bytes += self.scratch.len() as u64;
        Ok(())
    }

    /// Deletes what exists in the range; answers how many keys.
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

    /// Lays the record of a version down. Its key-value stays in `scratch`.
    fn record(&mut self, key: &Bytes, version: Version, value: &[u8]) -> Result<(), DiskError> {
        let (at, deletion) = (version.revision(), version.is_deletion());
        self.scratch.clear();
        version.put_key_value(self.scratch, key, value);
        let location = self.log.append(at, deletion, self.scratch)?;
        let previous = self.state.index.append(key, Version { location, ..version });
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
