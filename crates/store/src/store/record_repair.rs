//! Repairs single records: finds the damaged ones, serves records to other members, and verifies replacements.
//!
//! This module keeps the list of wanted records, and the `node` crate requests them from other members. A record is
//! requested by revision and patched in at the location in this member's index, so members may have different segment
//! layouts.
//!
//! A replacement must be identical to the original, as far as that can be checked. Its checksum must be valid, and its
//! length, revision, key and other fields must match the index. In addition, the damaged record must still have the
//! same checksum or the same body. If both differ, the same replacement must come twice in a row. The members are asked in
//! turn, so a second one confirms it, or the first one does if no other has a copy.

use super::logged_values::LoggedValues;
use crate::error::DiskError;
use crate::kv::range::KeyRange;
use crate::kv::revision::Revision;
use crate::reader::{NeededValues, StoreReader};
use crate::storage::health::DamagedRecord;
use crate::storage::key_index::{KeyIndex, Version, substitute_footer};
use crate::storage::revlog::{
    CHECKSUM_BYTES, FORMAT_VERSION, Found, Location, Segment, SegmentSet, decode, key_fields, listing, salvage,
};
use bytes::Bytes;
use prost::Message;
use quorate_proto::quoratepb::{CommandBatch, RecordName, RecordsReply, RecordsRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;

/// The most records that are repaired individually. A member with more damaged records gets a snapshot.
pub const WANTED_MAX: usize = 10_000;
/// The same for their bytes, since repaired records stay in memory until their file is rewritten.
const WANTED_BYTES_MAX: u64 = 128 << 20;
/// The most records that one request names.
pub const NAMES_MAX: usize = 512;
/// The most bytes of records in one reply. The first record may exceed this limit.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// Number of keys visited during one hold of the lock.
const KEYS_PER_TURN: usize = 4_096;

/// The result of examining the suspect segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageReport {
    /// All live records are readable.
    Intact,
    /// This many records are damaged and must be fetched from other members.
    Damaged(usize),
    /// Too many records are damaged to be fetched one by one, or a whole file comes from another store.
    TooMany,
}

/// The result of processing another member's reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Repaired {
    /// Number of records that were repaired.
    pub records: u64,
    /// Total size of the repaired records.
    pub bytes: u64,
    /// Number of records that still need repair.
    pub left: usize,
}

/// Finds and repairs this store's corrupt records, and serves copies of records to other members. Any thread may use it.
#[derive(Clone, Copy)]
pub struct Repair<'a> {
    reader: &'a StoreReader,
}

impl StoreReader {
    /// Returns the handle for repairs of single records.
    pub fn repair(&self) -> Repair<'_> {
        Repair { reader: self }
    }
}

impl Repair<'_> {
    /// Finds the damaged live records in the segments that had a read error. Reads from disk, and walks the whole index
    /// in batches.
    pub fn examine(&self) -> DamageReport {
        let installs = self.reader.core.installs.load(Acquire);
        let suspects: Vec<_> = self.reader.core.state.read().view.suspects().cloned().collect();
        let found = self.find_corrupt(&suspects);

        let mut known = self.reader.core.health.wanted.lock();
        if self.reader.core.installs.load(Acquire) != installs {
            // A snapshot has replaced the store that was examined.
            return DamageReport::Intact;
        }
        let Some(mut wanted) = found else { return DamageReport::TooMany };
        for (revision, record) in &mut wanted {
            record.unconfirmed_copy = known.remove(revision).and_then(|before| before.unconfirmed_copy);
        }

        let corrupt: BTreeSet<u32> = wanted.values().map(|wanted| wanted.version.location.segment).collect();
        for segment in suspects.iter().filter(|segment| !corrupt.contains(&segment.id())) {
            segment.condition().mark_examined();
        }
        *known = wanted;
        drop(known);

        match self.conclude_repair() {
            0 => DamageReport::Intact,
            left => DamageReport::Damaged(left),
        }
    }

    /// Reads the live records of some segments, and returns the corrupt ones, or `None` if they are too many. A segment whose
    /// footer is corrupt gets a substitute.
    fn find_corrupt(&self, suspects: &[Arc<Segment>]) -> Option<BTreeMap<Revision, DamagedRecord>> {
        if suspects.iter().any(|segment| segment.condition().is_foreign()) {
            return None;
        }
        suspects.iter().for_each(|segment| segment.retry_directories());
        let ids = suspects.iter().map(|segment| segment.id()).collect();
        let unlisted = suspects
            .iter()
            .filter(|segment| !segment.condition().is_moving() && !matches!(listing(segment), Ok(Some(_))));
        let mut lists: BTreeMap<u32, Vec<_>> = unlisted.map(|segment| (segment.id(), Vec::new())).collect();

        let (mut wanted, mut bytes, mut next) = (BTreeMap::new(), 0, Some(KeyRange::all()));
        while let Some(range) = next {
            let (mut versions, state) = (Vec::new(), self.reader.core.state.read());
            next = versions_in(&state.index, &ids, range, &mut versions);
            let view = state.view.clone();
            drop(state);

            for (key, version) in versions {
                if let Some(list) = lists.get_mut(&version.location.segment) {
                    list.push((key.clone(), version));
                }
                if !is_whole(&view, &key, &version) {
                    bytes += u64::from(version.location.length);
                    wanted.insert(version.revision(), DamagedRecord { key, version, unconfirmed_copy: None });
                }
            }
            if wanted.len() > WANTED_MAX || bytes > WANTED_BYTES_MAX {
                return None;
            }
        }

        for segment in suspects {
            // The index lacks records that a rewrite is moving to or from a segment, and the substitute must lack none.
            if let Some(list) = lists.remove(&segment.id()).filter(|_| !segment.condition().is_moving()) {
                segment.condition().set_substitute_footer(substitute_footer(list));
            }
        }
        Some(wanted)
    }

    /// Marks the store as sound if no record is wanted any more. Returns the number of wanted records.
    fn conclude_repair(&self) -> usize {
        let left = self.reader.core.health.wanted.lock().len();
        if left == 0 {
            self.reader.core.health.note_repaired();
        }
        self.reader.hub.resume_after_repair();
        left
    }

    /// Returns the reason why the store is known to be damaged, if it is. This includes damage found while the raw
    /// files were read for another member or for a backup.
    pub fn damage_reason(&self) -> Option<String> {
        if self.reader.core.health.is_sound() {
            let state = self.reader.core.state.read();
            let suspect = state.view.suspects().next()?;
            self.reader.core.report_corruption(&DiskError::corrupt(
                suspect.path(),
                0,
                "a part of this file could not be read",
            ));
        }
        self.reader.health().corrupt_reason()
    }

    /// Returns the names of the first damaged records, as many as fit in one request.
    pub fn wanted(&self) -> Vec<RecordName> {
        let name = |wanted: &DamagedRecord| RecordName { main: wanted.version.main, sub: wanted.version.sub };
        self.reader.core.health.wanted.lock().values().take(NAMES_MAX).map(name).collect()
    }

    /// Returns the key and the revision of the first `count` damaged records.
    pub fn corrupt_keys(&self, count: usize) -> Vec<(Bytes, i64)> {
        self.reader
            .core
            .health
            .wanted
            .lock()
            .values()
            .take(count)
            .map(|wanted| (wanted.key.clone(), wanted.version.main))
            .collect()
    }

    /// Returns this member's copies of the records that another member requests. Reads from disk.
    pub fn serve_records(&self, request: &RecordsRequest) -> RecordsReply {
        let mut reply = RecordsReply { format_version: FORMAT_VERSION, records: Vec::new() };
        let view = self.reader.core.state.read().view.clone();
        let mut bytes = 0;
        for name in request.records.iter().take(NAMES_MAX) {
            if self.reader.health().is_quarantined() || bytes >= REPLY_BYTES_MAX {
                break;
            }
            let wanted = Revision { main: name.main, sub: name.sub.into() };
            let mut records = view.scan(name.main);
            let found = iter::from_fn(|| records.next_found().ok()?).find(|found| found.record.revision >= wanted);
            if let Some(Found { record, damage: None }) = found.filter(|found| found.record.revision == wanted) {
                let encoded = record.encode();
                if !reply.records.is_empty() && bytes + encoded.len() > REPLY_BYTES_MAX {
                    break;
                }
                bytes += encoded.len();
                reply.records.push(encoded);
            }
        }
        reply
    }

    /// Repairs records with another member's reply. Readers see the repaired records at once, and the writer later moves
    /// them into a new file ([`crate::store::Store::rewrite_damaged_segments`]).
    pub fn repair_records(&self, reply: RecordsReply) -> Repaired {
        let mut repaired = Repaired::default();
        for record in reply.records.iter().filter(|_| reply.format_version == FORMAT_VERSION) {
            if self.repair_record(record).is_some() {
                repaired.records += 1;
                repaired.bytes += record.len() as u64;
            }
        }
        Repaired { left: self.conclude_repair(), ..repaired }
    }

    /// Patches a record in. Returns `None` if it is not wanted, or not known to be right.
    fn repair_record(&self, record: &Bytes) -> Option<()> {
        let revision = decode(record).ok()?.revision;
        let (location, is_confirmed) = {
            let mut all = self.reader.core.health.wanted.lock();
            let wanted = all.get_mut(&revision).filter(|wanted| fits(record, &wanted.key, &wanted.version))?;
            (wanted.version.location, wanted.unconfirmed_copy.replace(record.clone()).as_ref() == Some(record))
        };

        let segment = self.reader.core.state.read().view.segment(location.segment)?.clone();
        let is_proven = segment.read_raw(location).is_some_and(|corrupt| {
            corrupt[..CHECKSUM_BYTES] == record[..CHECKSUM_BYTES]
                || corrupt[CHECKSUM_BYTES..] == record[CHECKSUM_BYTES..]
        });
        if !is_proven && !is_confirmed {
            return None;
        }

        segment.condition().patch(location.offset, record.clone());
        let mut all = self.reader.core.health.wanted.lock();
        all.remove(&revision);
        if all.values().all(|wanted| wanted.version.location.segment != location.segment) {
            segment.condition().mark_examined();
        }
        Some(())
    }

    /// Repairs records from the member's own write-ahead log, before the store applies its first entry. `batches` are the
    /// commands of each entry of that log, by its index. Returns the number of repaired records.
    pub fn repair_from_log(&self, batches: &[(u64, Bytes)]) -> usize {
        // These commands may have been acknowledged, so the values that they need must be there.
        let unapplied = batches.iter().filter(|(index, _)| *index > self.reader.applied_index());
        let commands =
            unapplied.flat_map(|(_, batch)| CommandBatch::decode(batch.clone()).unwrap_or_default().commands);
        for needed in commands.filter_map(|command| NeededValues::for_outcome(&command.operation?)) {
            let _ = needed.read(self.reader, u64::MAX);
        }

        let (logged, mut repaired) = (LoggedValues::new(batches), 0);
        let view = self.reader.core.state.read().view.clone();
        for segment in view.suspects() {
            let file = self.reader.core.disk.open(segment.path()).ok();
            let found = salvage(
                file.as_ref(),
                &segment.listing_reference(),
                Revision::default(),
                self.reader.revision(),
                &|| None,
            );
            for (offset, record) in logged.rebuild(&found.unwrap_or_default()) {
                segment.condition().patch(offset, record.encode());
                repaired += 1;
            }
        }
        repaired
    }

    /// Returns whether the store has a damaged record that another member may be able to repair.
    pub fn awaits_repair(&self) -> bool {
        self.reader.core.awaits_repair()
    }
}

/// Adds the versions of the first keys of a range that lie in one of `segments` to `found`. Returns the rest of the range.
pub(super) fn versions_in(
    index: &KeyIndex,
    segments: &BTreeSet<u32>,
    range: KeyRange,
    found: &mut Vec<(Bytes, Version)>,
) -> Option<KeyRange> {
    let (mut visited, mut resume) = (0, None);
    index.walk(&range, &mut |key, versions| {
        if visited == KEYS_PER_TURN {
            resume = Some(Bytes::copy_from_slice(key));
            return ControlFlow::Break(());
        }
        visited += 1;
        let concerned = versions.iter().filter(|version| segments.contains(&version.location.segment));
        found.extend(concerned.map(|version| (Bytes::copy_from_slice(key), version)));
        ControlFlow::Continue(())
    });
    resume.map(|start| KeyRange { start, ..range })
}

fn is_whole(view: &Arc<SegmentSet>, key: &[u8], version: &Version) -> bool {
    view.read(version.location).is_ok_and(|record| {
        record.revision == version.revision()
            && key_fields(record.deletion, &record.key_value).is_some_and(|fields| fields.key == key)
    })
}

/// Returns whether a replacement record matches the index entry of the damaged record.
fn fits(record: &[u8], key: &[u8], version: &Version) -> bool {
    let Ok(parts) = decode(record) else { return false };
    let Location { length, author_bytes, .. } = version.location;
    let fields = key_fields(parts.deletion, &record[parts.payload.clone()]);
    record.len() == length as usize
        && parts.author_bytes() == author_bytes
        && parts.deletion == version.is_deletion()
        && fields.is_some_and(|fields| {
            (fields.key, fields.create_revision, fields.version, fields.lease)
                == (key, version.create_revision, version.version, version.lease)
        })
}
