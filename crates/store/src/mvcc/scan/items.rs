//! The key-values of a reply, which stay on disk until they are sent.

use crate::error::{DiskError, Error};
use crate::kv::encode::{put_varint, varint_length};
use crate::kv::range::KeyRange;
use crate::mvcc::state::{Core, READ_WORK, State, decode_key_value};
use crate::storage::revlog::{Location, SegmentSet};
use bytes::Bytes;
use prost::encoding::decode_varint;
use quorate_proto::mvccpb::KeyValue;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

/// The key-values of a reply. Most are held as record locations, and are read only when they are sent.
#[derive(Clone)]
pub struct RangeItems {
    pub(super) core: Arc<Core>,
    /// Protobuf tag of the response field that holds the items.
    tag: u8,
    parts: Vec<Part>,
    count: usize,
    /// Number of items that have not been read yet.
    left: usize,
    encoded_bytes: u64,
    held_bytes: usize,
    /// Position of the next item to read.
    next: Cursor,
}

/// The position of an item in `RangeItems::parts`.
#[derive(Clone, Copy, Default)]
struct Cursor {
    /// Index into `RangeItems::parts`.
    part: usize,
    /// Position within the part: an index into the record locations of a `Part::Stored`, or a byte offset into a
    /// `Part::Ready`.
    place: usize,
}

impl fmt::Debug for RangeItems {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} items of {} bytes", self.count, self.encoded_bytes)
    }
}

/// Weak references to the segment files that a reply keeps open. The server uses them to detect a slow reply that holds
/// on to disk space.
pub struct KeptFiles(Vec<Weak<SegmentSet>>);

impl KeptFiles {
    pub(crate) fn of(views: &[Arc<SegmentSet>]) -> Self {
        Self(views.iter().map(Arc::downgrade).collect())
    }

    /// Returns whether the reply keeps files open that the store has deleted, so that their disk space cannot be freed.
    pub fn pins_deleted_files(&self) -> bool {
        self.0.iter().filter_map(Weak::upgrade).any(|view| view.keeps_deleted_files())
    }
}

impl FromIterator<Self> for KeptFiles {
    fn from_iter<I: IntoIterator<Item = Self>>(parts: I) -> Self {
        let mut views: Vec<_> = parts.into_iter().flat_map(|part| part.0).collect();
        views.dedup_by(|next, view| next.ptr_eq(view));
        Self(views)
    }
}

#[derive(Clone)]
enum Part {
    /// Locations of records in a set of segments. The set keeps its files open, so compaction cannot invalidate the
    /// locations.
    Stored(Arc<SegmentSet>, Vec<Location>),
    /// Encoded key-values, each prefixed with its length as a varint.
    Ready(Vec<u8>),
}

/// One encoded key-value.
#[derive(Clone, Copy)]
enum Item<'a> {
    Stored(&'a SegmentSet, Location),
    Ready(&'a [u8]),
}

impl Item<'_> {
    fn read(self) -> Result<Bytes, DiskError> {
        match self {
            Self::Stored(set, location) => Ok(set.read(location)?.key_value),
            Self::Ready(key_value) => Ok(Bytes::copy_from_slice(key_value)),
        }
    }

    fn append(self, tag: u8, out: &mut Vec<u8>) -> Result<(), DiskError> {
        match self {
            Self::Stored(set, location) => set.read_as_field(location, tag, out)?,
            Self::Ready(key_value) => {
                out.push(tag);
                put_varint(out, key_value.len() as u64);
                out.extend_from_slice(key_value);
            }
        }
        Ok(())
    }
}

impl RangeItems {
    pub(super) fn empty(core: &Arc<Core>, tag: u8) -> Self {
        let core = core.clone();
        Self {
            core,
            tag,
            parts: Vec::new(),
            count: 0,
            left: 0,
            encoded_bytes: 0,
            held_bytes: 0,
            next: Cursor::default(),
        }
    }

    /// Collects the key-values of a range at the newest revision, to be encoded as field `tag` of a response.
    pub(crate) fn newest(core: &Arc<Core>, state: &State, range: &KeyRange, tag: u8) -> Self {
        let mut items = Self::empty(core, tag);
        state.walk(range, state.revision, &mut |_, version| {
            version.iter().for_each(|version| items.push_stored(&state.view, version.location));
            ControlFlow::Continue(())
        });
        items
    }

    pub(super) fn push_stored(&mut self, view: &Arc<SegmentSet>, location: Location) {
        self.note(location.key_value_bytes());
        self.held_bytes += size_of::<Location>();
        match self.parts.last_mut() {
            Some(Part::Stored(set, locations)) if Arc::ptr_eq(set, view) => locations.push(location),
            _ => self.parts.push(Part::Stored(view.clone(), vec![location])),
        }
    }

    pub(super) fn push_ready(&mut self, key_value: &[u8]) {
        self.note(key_value.len());
        self.held_bytes += varint_length(key_value.len() as u64) + key_value.len();

        let append = |ready: &mut Vec<u8>| {
            put_varint(ready, key_value.len() as u64);
            ready.extend_from_slice(key_value);
        };
        if let Some(Part::Ready(ready)) = self.parts.last_mut() {
            return append(ready);
        }
        let mut ready = Vec::new();
        append(&mut ready);
        self.parts.push(Part::Ready(ready));
    }

    /// Counts a new item whose encoded key-value has `length` bytes.
    fn note(&mut self, length: usize) {
        self.count += 1;
        self.left += 1;
        self.encoded_bytes += (1 + varint_length(length as u64) + length) as u64;
    }

    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the total number of bytes that all calls of `next_encoded` append, including tags and length prefixes.
    pub fn encoded_bytes(&self) -> u64 {
        self.encoded_bytes
    }

    /// Returns the bytes of memory that the items occupy until they are sent.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Returns the work of fetching the records that are not read yet, apart from the work for their bytes.
    pub fn reading_work(&self) -> u64 {
        let unread = |(number, part): (usize, &Part)| match part {
            Part::Stored(_, locations) if number == self.next.part => locations.len() - self.next.place,
            Part::Stored(_, locations) => locations.len(),
            Part::Ready(_) => 0,
        };
        READ_WORK * self.parts.iter().enumerate().skip(self.next.part).map(unread).sum::<usize>() as u64
    }

    /// Moves to the next item, and passes it to `take`. If that fails, the item stays the next one, so that the caller can retry
    /// after its record is repaired.
    fn next_item<T>(&mut self, take: impl FnOnce(Item<'_>) -> Result<T, DiskError>) -> Option<Result<T, Error>> {
        let (item, step) = loop {
            let Cursor { part, place } = self.next;
            match self.parts.get(part)? {
                Part::Stored(set, locations) if place < locations.len() => {
                    break (Item::Stored(set, locations[place]), 1);
                }
                Part::Ready(ready) if place < ready.len() => {
                    let mut rest = &ready[place..];
                    let length = decode_varint(&mut rest).expect("`push_ready` wrote it") as usize;
                    break (Item::Ready(&rest[..length]), varint_length(length as u64) + length);
                }
                Part::Stored(..) | Part::Ready(_) => self.next = Cursor { part: part + 1, place: 0 },
            }
        };

        let taken = take(item).map_err(|error| self.core.report_corruption(&error));
        if taken.is_ok() {
            self.next.place += step;
            self.left -= 1;
        }
        Some(taken)
    }

    /// Appends the next items to `out` as protobuf fields, until `out` holds at least `bytes_max` bytes or the items
    /// end. Returns whether more items remain.
    pub fn next_encoded(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<bool, Error> {
        let tag = self.tag;
        while let Some(appended) = self.next_item(|item| item.append(tag, out)) {
            appended?;
            if out.len() >= bytes_max {
                break;
            }
        }
        Ok(self.left > 0)
    }

    /// Returns the segment files that the items keep open.
    pub fn kept_files(&self) -> KeptFiles {
        let views = self.parts.iter().filter_map(|part| match part {
            Part::Stored(view, _) => Some(Arc::downgrade(view)),
            Part::Ready(_) => None,
        });
        KeptFiles(views.collect())
    }

    /// Returns whether a corrupt record may still be repaired with a copy from another member. If `next_encoded` has failed at
    /// that record, it can be called again after the repair, and resumes there.
    pub fn awaits_repair(&self) -> bool {
        self.core.awaits_repair()
    }

    /// Reads and decodes all remaining items, for responses that are built in memory.
    pub fn decode(mut self) -> Result<Vec<KeyValue>, Error> {
        let mut decoded = Vec::with_capacity(self.count);
        while let Some(item) = self.next_item(|item| item.read()) {
            decoded.push(decode_key_value(item?)?);
        }
        Ok(decoded)
    }
}
