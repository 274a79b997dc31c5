//! Repairs single records: finds the damaged ones, serves records to other members, and verifies replacements.
//!
//! This module keeps the list of wanted records, and the `node` crate requests them from other members. A record is
//! requested by revision and patched in at the location in this member's index, so members may have different segment
//! layouts.
//!
//! A replacement must be identical to the original, as far as that can be checked. Its checksum must be valid, and its
//! length, revision, key and other fields must match the index. In addition, the damaged record must still have the
//! same checksum or the same body. If both differ, two members must send the same replacement, unless the cluster has
//! only one other member.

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

/// The most records that are repaired individually. A member with more damaged records gets a snapshot.
pub const WANTED_MAX: usize = 10_000;
/// The most records that one request names.
pub const NAMES_MAX: usize = 64;
/// The most bytes of records in one reply. The first record may exceed this limit.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// Number of keys visited during one hold of the lock.
const KEYS_PER_TURN: usize = 4_096;
/// The size of the checksum, which precedes a record's body.
const CHECKSUM_BYTES: usize = 4;

/// The result of examining the suspect segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Examined {
    /// All live records are readable.
    Whole,
    /// This many records are damaged and must be fetched from other members.
    Wanted(usize),
    /// More than [`WANTED_MAX`] records are damaged, or a whole file comes from another store.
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

impl StoreReader {
    /// Finds the damaged live records in the segments that had a read error. Reads from disk, and walks the whole index
    /// in batches.
    pub fn examine(&self) -> Examined {
        let installs = self.core.installs.load(Acquire);
        let view = self.core.state.read().view.clone();
        let is_foreign = view.suspects().any(|segment| segment.condition().is_foreign());
        let lost: BTreeSet<u32> =
            view.suspects().filter(|segment| segment.is_lost()).map(|segment| segment.id()).collect();
        drop(view);

        if is_foreign {
            return Examined::TooMany;
        }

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
                    candidates.extend(concerned.map(|version| (Bytes::copy_from_slice(key), version)));
                    ControlFlow::Continue(())
                });
                state.view.clone()
            };

            for (key, version) in candidates {
                // Repaired records could not be moved out of a lost file, because that needs the file's footer.
                if lost.contains(&version.location.segment) {
                    return Examined::TooMany;
                }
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
            // A snapshot has replaced the store that was examined.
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

    /// Returns the reason why the store is known to be damaged, if it is. This includes damage found while the raw
    /// files were read for another member or for a backup.
    pub fn doubt(&self) -> Option<String> {
        if !self.core.corrupt.load(Acquire) {
            let state = self.core.state.read();
            let suspect = state.view.suspects().next()?;
            self.core.broken(&DiskError::corrupt(
                suspect.path(),
                0,
                "this file is gone, or a part of it could not be read",
            ));
        }
        self.corrupt_reason()
    }

    /// Returns the names of the first damaged records, as many as fit in one request.
    pub fn wanted(&self) -> Vec<RecordName> {
        let damage = self.core.damage.lock();
        damage.wanted.keys().take(NAMES_MAX).map(|&(main, sub)| RecordName { main, sub }).collect()
    }

    /// Returns this member's copies of the records that another member requests. Reads from disk.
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

    /// Repairs records with the reply of member `from`. Readers see the repaired records at once, and the writer later
    /// moves them into a new file ([`crate::store::Store::renew`]).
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
            if state
                .index
                .get(&wanted.key)
                .find(wanted.version.revision())
                .is_none_or(|(_, found)| found != wanted.version)
            {
                // A compaction has removed the record in the meantime.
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

    /// Returns whether the store has a damaged record that another member may be able to repair.
    pub fn awaits_repair(&self) -> bool {
        self.core.awaits_repair()
    }
}

impl Core {
    /// See [`StoreReader::awaits_repair`].
    pub(crate) fn awaits_repair(&self) -> bool {
        self.corrupt.load(Acquire) && !self.quarantined.load(Acquire) && self.state.read().members.iter().count() > 1
    }

    /// Clears the corruption flag once all known damage is repaired, unless the store is quarantined.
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

/// Returns the position (main and sub revision) of a record, if the record is intact.
fn position_of(record: &[u8]) -> Option<RecordPosition> {
    let parts = decode(record).ok()?;
    Some((parts.revision.main, u32::try_from(parts.revision.sub).ok()?))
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
