//! Scrubbing reads all stored records in the background, to find a damaged one before a request needs it.
//!
//! The caller sets the pace by choosing how much each step reads. If a snapshot replaces the store during a scrub, the
//! scrub still reads the old files. A read error then ends the scrub without marking the new store as damaged.

use crate::error::Error;
use crate::mvcc::state::Core;
use crate::storage::revlog::{RECORD_OVERHEAD, Records};
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// One scan of the records that existed when the scan began.
pub struct Scrub {
    core: Arc<Core>,
    scan: Records,
    installs: u64,
}

/// The result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scrubbed {
    /// The step read and verified this many bytes, and more may remain.
    Bytes(u64),
    /// The scan is finished. Its last step read this many bytes.
    Ended(u64),
}

impl Scrub {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        let installs = core.installs.load(Acquire);
        let scan = core.state.read().view.scan(0);
        Self { core, scan, installs }
    }

    /// Reads and verifies about `bytes_max` more bytes. An error means that a record is damaged or unreadable. It ends
    /// the scan and is also recorded in the store ([`crate::reader::StoreReader::corrupt_reason`]).
    pub fn step(&mut self, bytes_max: u64) -> Result<Scrubbed, Error> {
        let mut bytes = 0;
        while bytes < bytes_max {
            match self.scan.next() {
                None => return Ok(Scrubbed::Ended(bytes)),
                Some(Ok(record)) => bytes += (record.key_value.len() + record.author.len() + RECORD_OVERHEAD) as u64,
                Some(Err(_)) if self.core.installs.load(Acquire) != self.installs => return Ok(Scrubbed::Ended(bytes)),
                Some(Err(error)) => return Err(self.core.broken(&error)),
            }
        }
        Ok(Scrubbed::Bytes(bytes))
    }
}
