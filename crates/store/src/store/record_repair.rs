//! Putting single records right again: which ones are broken, what other members have of them, and whether it may be taken.
//!
//! Owns the list of what is wanted. Asks nobody (`node`), and waits for nothing. Invariants: a record is taken only when it is
//! byte for byte what stood in its place, as far as anybody can know; layouts of segments never matter between members,
//! because a record is asked for by its revision and put where this member's index says.
//!
//! What may be taken: its own checksum holds; its length, revision, key and all other fields that the index knows are those of the
//! broken one; and either the broken one still carries the same checksum (or the same content under a broken checksum), or, where
//! too much is broken to say, two members told the same.

use crate::error::DiskError;
use crate::kv::range::KeyRange;
use crate::kv::revision::Revision;
use crate::mvcc::state::Core;
use crate::reader::StoreReader;
use crate::storage::damage::{RecordPosition, Wanted};
use crate::storage::key_index::Version;
use crate::storage::revlog::{FORMAT_VERSION, Location, SegmentSet, decode, key_fields};
use bytes::Bytes;
use quorate_proto::quoratepb::{RecordName, RecordsReply, RecordsRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};

/// Records that may be wanted at a time; a member that lacks more gets a whole store.
pub const WANTED_MAX: usize = 10_000;
/// Records named in one request.
pub const NAMES_MAX: usize = 64;
/// Bytes of records in one answer; the first one may be longer.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// Keys looked at under one hold of the lock.
const KEYS_PER_TURN: usize = 4_096;
/// What a record has before its body: the checksum.
const CHECKSUM_BYTES: usize = 4;

/// What looking through the damage came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Examined {
    /// All that is alive can be read.
    Whole,
    /// So many records are broken, which are wanted from other members.
    Wanted(usize),
    /// More than [`WANTED_MAX`].
    TooMany,
}

/// What a member's answer came to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Repaired {
    /// Records that are whole again.
    pub records: u64,
    /// Bytes of them.
    pub bytes: u64,
    /// Records that are still wanted.
    pub left: usize,
}

impl StoreReader {
    /// Looks through the segments in which something could not be read. Reads the disk, and all of the index in turns.
    pub fn examine(&self) -> Examined {
        let installs = self.core.installs.load(Acquire);
        let suspects: BTreeSet<u32> = self.core.state.read().view.suspects().map(|segment| segment.id()).collect();
        let mut wanted = BTreeMap::new();
        let mut range = KeyRange::all();
        loop {
            let mut looked = 0;
            let mut resume = None;
            let mut candidates: Vec<(Bytes, Version)> = Vec::new();
            let view = {
                let state = self.core.state.read();
                state.index.walk(&range, &mut |key, versions| {
                    if looked == KEYS_PER_TURN {
                        resume = Some(Bytes::copy_from_slice(key));
                        return ControlFlow::Break(());
                    }
                    looked += 1;
                    let concerned = versions.iter().filter(|version| suspects.contains(&version.location.segment));
                    candidates.extend(concerned.map(|version| (Bytes::copy_from_slice(key), *version)));
                    ControlFlow::Continue(())
                });
                state.view.clone()
            };
            for (key, version) in candidates {
                if !is_whole(&view, &key, &version) {
                    wanted.insert((version.main, version.sub), Wanted { key, version, told: None });
                }
            }
            if wanted.len() > WANTED_MAX {
                return Examined::TooMany;
            }
            match resume {
                Some(key) => range.start = key,
                None => break,
            }
        }
        let mut damage = self.core.damage.lock();
        if self.core.installs.load(Acquire) != installs {
            // It was another store.
            return Examined::Whole;
        }
        let view = self.core.state.read().view.clone();
        let broken: BTreeSet<u32> = wanted.values().map(|wanted| wanted.version.location.segment).collect();
        for segment in suspects.difference(&broken).filter_map(|id| view.segment(*id)) {
            segment.condition().mark_examined();
        }
        let count = wanted.len();
        damage.wanted = wanted;
        drop(damage);
        if count > 0 {
            return Examined::Wanted(count);
        }
        self.core.is_whole_again();
        self.hub.resume_after_repair();
        Examined::Whole
    }

    /// Why this store is not whole, as far as anybody noticed, also who read the files as they are (for another member, for a
    /// backup).
    pub fn doubt(&self) -> Option<String> {
        if !self.core.corrupt.load(Acquire) {
            let state = self.core.state.read();
            let suspect = state.view.suspects().next()?;
            self.core.broken(&DiskError::corrupt(suspect.path(), 0, "a part of this file could not be read"));
        }
        self.corrupt_reason()
    }

    /// The first records that are wanted.
    pub fn wanted(&self) -> Vec<RecordName> {
        let damage = self.core.damage.lock();
        damage.wanted.keys().take(NAMES_MAX).map(|&(main, sub)| RecordName { main, sub }).collect()
    }

    /// What this member has of the records that another one wants. Reads the disk.
    pub fn lend(&self, request: &RecordsRequest) -> RecordsReply {
        let mut reply = RecordsReply { format_version: FORMAT_VERSION, records: Vec::new() };
        let view = self.core.state.read().view.clone();
        let mut bytes = 0;
        for name in request.records.iter().take(NAMES_MAX) {
            if self.is_quarantined() || bytes >= REPLY_BYTES_MAX {
                break;
            }
            let wanted = Revision { main: name.main, sub: name.sub.into() };
            let found = view.scan(name.main).map_while(Result::ok).find(|record| record.revision >= wanted);
            if let Some(record) = found.filter(|record| record.revision == wanted) {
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

    /// Takes what a member answered. From here on everybody reads the records as they were; the writer moves them into a new
    /// file ([`crate::store::Store::renew`]).
    pub fn repair_records(&self, from: u64, reply: RecordsReply) -> Repaired {
        let mut damage = self.core.damage.lock();
        let state = self.core.state.read();
        let others = state.members.iter().count().saturating_sub(1);
        let mut repaired = Repaired::default();
        let records = if reply.format_version == FORMAT_VERSION { reply.records } else { Vec::new() };
        for record in records {
            let Some(place) = position_of(&record) else { continue };
            let Some(wanted) = damage.wanted.get_mut(&place) else { continue };
            let location = wanted.version.location;
            if !state.index.get(&wanted.key).contains(&wanted.version) {
                // Compaction forgot it meanwhile.
                damage.wanted.remove(&place);
                continue;
            }
            let Some(segment) = state.view.segment(location.segment) else { continue };
            if !fits(&record, &wanted.key, &wanted.version) {
                continue;
            }
            let proven = segment.read_raw(location).is_some_and(|broken| {
                broken[..CHECKSUM_BYTES] == record[..CHECKSUM_BYTES]
                    || broken[CHECKSUM_BYTES..] == record[CHECKSUM_BYTES..]
            });
            let seconded = wanted.told.as_ref().is_some_and(|(member, told)| *member != from && *told == record);
            if !proven && !seconded && others > 1 {
                wanted.told = Some((from, record));
                continue;
            }
            repaired.records += 1;
            repaired.bytes += record.len() as u64;
            segment.condition().patch(location.offset, record);
            damage.wanted.remove(&place);
            if damage.wanted.values().all(|wanted| wanted.version.location.segment != location.segment) {
                segment.condition().mark_examined();
            }
        }
        repaired.left = damage.wanted.len();
        drop(state);
        drop(damage);
        if repaired.left == 0 {
            self.core.is_whole_again();
            self.hub.resume_after_repair();
        }
        repaired
    }

    /// Whether a record was found broken that may be whole soon.
    pub fn awaits_repair(&self) -> bool {
        self.core.awaits_repair()
    }
}

impl Core {
    /// See [`StoreReader::awaits_repair`].
    pub(crate) fn awaits_repair(&self) -> bool {
        self.corrupt.load(Acquire) && !self.quarantined.load(Acquire) && self.state.read().members.iter().count() > 1
    }

    /// All that was found broken was looked at, and is read again.
    fn is_whole_again(&self) {
        let mut reason = self.corrupt_reason.lock();
        if !self.quarantined.load(Acquire) {
            *reason = None;
            self.corrupt.store(false, Release);
        }
    }
}

fn is_whole(view: &Arc<SegmentSet>, key: &[u8], version: &Version) -> bool {
    view.read(version.location).is_ok_and(|record| {
        record.revision == version.revision()
            && key_fields(record.deletion, &record.key_value).is_some_and(|fields| fields.key == key)
    })
}

/// The position that a record claims, if it is whole.
fn position_of(record: &[u8]) -> Option<RecordPosition> {
    let parts = decode(record).ok()?;
    Some((parts.revision.main, u32::try_from(parts.revision.sub).ok()?))
}

/// Whether a whole record is what the index says of a broken one.
fn fits(record: &[u8], key: &[u8], version: &Version) -> bool {
    let Ok(parts) = decode(record) else { return false };
    let Location { length, .. } = version.location;
    let fields = key_fields(parts.deletion, &record[parts.payload]);
    record.len() == length as usize
        && parts.deletion == version.is_deletion()
        && fields.is_some_and(|fields| {
            (fields.key, fields.create_revision, fields.version, fields.lease)
                == (key, version.create_revision, version.version, version.lease)
        })
}
