//! Ranges: finding the keys, and answers whose key-values are read from the disk when they are sent.
//!
//! A long range gives the lock back every few thousand keys. It stays consistent, because the index keeps the versions
//! of its revision; should compaction overtake it, it begins again at the newest revision, or, when a revision was asked
//! for by number, says that it is compacted.

use crate::encode::{TAG_RANGE_KVS, put_varint, varint_length};
use crate::error::Error;
use crate::key_index::Version;
use crate::range::KeyRange;
use crate::revlog::{Location, RECORD_OVERHEAD, SegmentSet};
use crate::state::{Core, State, decode_key_value, visible};
use crate::tie_order;
use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::mvccpb::KeyValue;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

/// Keys looked at before a long range gives the lock back: about a quarter of a millisecond.
pub(crate) const KEYS_PER_TURN: usize = 4_096;
/// How often a read without a revision begins again when compaction overtakes it.
pub(crate) const RESTARTS_MAX: usize = 8;

/// What an allocation costs beside its contents, about.
const ALLOCATION_BYTES: usize = 16;

/// A range's answer, its key-values still on the disk.
#[derive(Clone, Debug)]
pub struct RangeReply {
    /// The store's revision when it was read (for the header).
    pub revision: i64,
    /// Keys in the range, whatever the limit.
    pub count: i64,
    /// Whether the limit cut it.
    pub more: bool,
    /// The records of the answer.
    pub items: RangeItems,
}

/// The key-values of an answer: positions, read when they are sent.
#[derive(Clone)]
pub struct RangeItems {
    core: Arc<Core>,
    /// Of the field that each of them is.
    tag: u8,
    parts: Vec<Part>,
    count: usize,
    /// Items that were not taken yet.
    left: usize,
    encoded_bytes: u64,
    held_bytes: usize,
    /// The next item: part and place in it.
    next: (usize, usize),
}

impl fmt::Debug for RangeItems {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} items of {} bytes", self.count, self.encoded_bytes)
    }
}

/// The files that an answer keeps open, for whoever watches over it from outside.
pub struct KeptFiles(Vec<Weak<SegmentSet>>);

impl KeptFiles {
    /// Whether the answer alone keeps the space of files that the store has deleted.
    pub fn are_needed_by_nobody_else(&self) -> bool {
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
    /// Records to read from these segments; open files, so compaction does not disturb.
    Stored(Arc<SegmentSet>, Vec<Location>),
    /// Encoded key-values.
    Ready(Vec<Bytes>),
}

impl RangeItems {
    fn empty(core: &Arc<Core>, tag: u8) -> Self {
        let core = core.clone();
        Self { core, tag, parts: Vec::new(), count: 0, left: 0, encoded_bytes: 0, held_bytes: 0, next: (0, 0) }
    }

    /// What keys of a range hold at the newest revision, as the field `tag` of an answer.
    pub(crate) fn newest(core: &Arc<Core>, state: &State, range: &KeyRange, tag: u8) -> Self {
        let mut items = Self::empty(core, tag);
        state.walk(range, state.revision, &mut |_, version| {
            version.iter().for_each(|version| items.push_stored(&state.view, version));
            ControlFlow::Continue(())
        });
        items
    }

    fn push_stored(&mut self, view: &Arc<SegmentSet>, version: &Version) {
        let location = version.location;
        self.note(location.length as usize - RECORD_OVERHEAD);
        self.held_bytes += size_of::<Location>();
        match self.parts.last_mut() {
            Some(Part::Stored(set, locations)) if Arc::ptr_eq(set, view) => locations.push(location),
            _ => self.parts.push(Part::Stored(view.clone(), vec![location])),
        }
    }

    fn push_ready(&mut self, key_value: Bytes) {
        self.note(key_value.len());
        self.held_bytes += size_of::<Bytes>() + ALLOCATION_BYTES + key_value.len();
        match self.parts.last_mut() {
            Some(Part::Ready(ready)) => ready.push(key_value),
            _ => self.parts.push(Part::Ready(vec![key_value])),
        }
    }

    fn note(&mut self, length: usize) {
        self.count += 1;
        self.left += 1;
        self.encoded_bytes += (1 + varint_length(length as u64) + length) as u64;
    }

    /// How many.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Bytes of the `kvs` fields of a RangeResponse when encoded (tags and lengths included): what all `next_encoded`
    /// calls append together.
    pub fn encoded_bytes(&self) -> u64 {
        self.encoded_bytes
    }

    /// Memory that they take until they are sent, bytes.
    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    fn next_item(&mut self) -> Option<Result<Bytes, Error>> {
        loop {
            let (part, place) = self.next;
            let found = match self.parts.get(part)? {
                Part::Stored(set, locations) => locations.get(place).map(|&location| match set.read(location) {
                    Ok(record) => Ok(record.key_value),
                    Err(error) => Err(self.core.broken(&error)),
                }),
                Part::Ready(ready) => ready.get(place).map(|bytes| Ok(bytes.clone())),
            };
            match found {
                Some(Ok(_)) => {
                    self.next.1 += 1;
                    self.left -= 1;
                    return found;
                }
                // It stays the next one: it may be repaired.
                Some(Err(_)) => return found,
                None => {}
            }
            self.next = (part + 1, 0);
        }
    }

    /// Appends further `kvs` fields (field 2 of RangeResponse, encoded) to `out` until it holds `bytes_max` or the items
    /// end; answers whether there are more.
    pub fn next_encoded(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> Result<bool, Error> {
        while let Some(item) = self.next_item() {
            let item = item?;
            out.push(self.tag);
            put_varint(out, item.len() as u64);
            out.extend_from_slice(&item);
            if out.len() >= bytes_max {
                break;
            }
        }
        Ok(self.left > 0)
    }

    /// What is kept open for the items.
    pub fn kept_files(&self) -> KeptFiles {
        let views = self.parts.iter().filter_map(|part| match part {
            Part::Stored(view, _) => Some(Arc::downgrade(view)),
            Part::Ready(_) => None,
        });
        KeptFiles(views.collect())
    }

    /// Whether an item that could not be read may be read soon; then `next_encoded` goes on with it.
    pub fn awaits_repair(&self) -> bool {
        self.core.awaits_repair()
    }

    /// All of them decoded (for transactions, JSON, small answers).
    pub fn decode(mut self) -> Result<Vec<KeyValue>, Error> {
        let mut decoded = Vec::with_capacity(self.count);
        while let Some(item) = self.next_item() {
            decoded.push(decode_key_value(item?)?);
        }
        Ok(decoded)
    }
}

/// How a range is to be answered.
struct Plan<'a> {
    request: &'a RangeRequest,
    range: KeyRange,
    /// Read as of here.
    revision: i64,
    /// Keys to gather at the most; 0: no bound.
    gather_max: usize,
    /// Sorted or filtered: everything gathered is needed before anything can be left out.
    whole: bool,
}

/// What a walk gathered.
struct Gathered {
    items: RangeItems,
    hits: Vec<(Bytes, Version)>,
    count: usize,
    more: bool,
}

impl Gathered {
    fn new(core: &Arc<Core>) -> Self {
        Self { items: RangeItems::empty(core, TAG_RANGE_KVS), hits: Vec::new(), count: 0, more: false }
    }

    /// `count`: the keys of the whole range, where they are more than were gathered.
    fn into_reply(self, revision: i64, count: Option<i64>) -> RangeReply {
        RangeReply { revision, count: count.unwrap_or(self.count as i64), more: self.more, items: self.items }
    }
}

impl<'a> Plan<'a> {
    fn new(request: &'a RangeRequest, revision: i64) -> Self {
        let by_key = request.sort_target == SortTarget::Key as i32;
        let unordered = request.sort_order == SortOrder::None as i32;
        let key_order = by_key && (unordered || request.sort_order == SortOrder::Ascend as i32);
        let filtered = request.min_mod_revision != 0
            || request.max_mod_revision != 0
            || request.min_create_revision != 0
            || request.max_create_revision != 0;
        let limit = limit_of(request);
        let gather_max = if filtered || !(key_order || unordered) {
            0
        } else if key_order || limit == 0 {
            limit
        } else {
            // As in etcd a sort without an order comes behind the limit: of one key more than it, the first are answered.
            limit.saturating_add(1)
        };
        Self {
            request,
            range: KeyRange::new(request.key.clone(), request.range_end.clone()),
            revision,
            gather_max,
            whole: !key_order || filtered,
        }
    }

    fn limit(&self) -> usize {
        limit_of(self.request)
    }

    /// Walks from `range.start` on, at most `keys_max` keys; answers where to go on.
    fn gather(&self, state: &State, range: &KeyRange, keys_max: usize, gathered: &mut Gathered) -> Option<Bytes> {
        state.walk_turn(range, self.revision, keys_max, |key, version| {
            if self.gather_max > 0 && gathered.count == self.gather_max {
                gathered.more = true;
                return ControlFlow::Break(());
            }
            gathered.count += 1;
            if self.whole {
                gathered.hits.push((Bytes::copy_from_slice(key), *version));
            } else {
                self.push(&mut gathered.items, &state.view, key, version);
            }
            ControlFlow::Continue(())
        })
    }

    /// Adds a key to the answer, in the form that was asked for.
    fn push(&self, items: &mut RangeItems, view: &Arc<SegmentSet>, key: &[u8], version: &Version) {
        if self.request.keys_only {
            items.push_ready(keys_only(key, version));
        } else {
            items.push_stored(view, version);
        }
    }

    /// Filters, sorts and cuts what is needed whole, as etcd does: filters first, the count stays what it was.
    fn finish_whole(&self, view: &Arc<SegmentSet>, gathered: &mut Gathered) -> Result<(), Error> {
        let request = self.request;
        let mut hits = std::mem::take(&mut gathered.hits);
        hits.retain(|(_, version)| {
            (request.max_mod_revision == 0 || version.main <= request.max_mod_revision)
                && (request.min_mod_revision == 0 || version.main >= request.min_mod_revision)
                && (request.max_create_revision == 0 || version.create_revision <= request.max_create_revision)
                && (request.min_create_revision == 0 || version.create_revision >= request.min_create_revision)
        });
        let descending = request.sort_order == SortOrder::Descend as i32;
        gathered.more = self.limit() > 0 && hits.len() > self.limit();
        let mut sort_by = |field: fn(&Version) -> i64| {
            tie_order::sort_by(&mut hits, descending, &|left, right| field(&left.1).cmp(&field(&right.1)));
        };
        match SortTarget::try_from(request.sort_target) {
            Ok(SortTarget::Key) if descending => hits.reverse(),
            Ok(SortTarget::Version) => sort_by(|version| version.version),
            Ok(SortTarget::Create) => sort_by(|version| version.create_revision),
            Ok(SortTarget::Mod) => sort_by(|version| version.main),
            Ok(SortTarget::Value) => {
                let mut valued = Vec::with_capacity(hits.len());
                for (_, version) in hits {
                    let record = view.read(version.location).map_err(|error| gathered.items.core.broken(&error))?;
                    valued.push((decode_key_value(record.key_value.clone())?.value, record.key_value));
                }
                tie_order::sort_by(&mut valued, descending, &|left, right| left.0.cmp(&right.0));
                for (_, key_value) in valued.into_iter().take(self.take()) {
                    gathered.items.push_ready(if request.keys_only { without_value(key_value)? } else { key_value });
                }
                return Ok(());
            }
            _ => {}
        }
        for (key, version) in hits.into_iter().take(self.take()) {
            self.push(&mut gathered.items, view, &key, &version);
        }
        Ok(())
    }

    fn take(&self) -> usize {
        if self.limit() > 0 { self.limit() } else { usize::MAX }
    }
}

/// The limit of a request; 0: none.
fn limit_of(request: &RangeRequest) -> usize {
    usize::try_from(request.limit).unwrap_or(0)
}

/// A key-value as a keys-only answer shows it: from the index alone, so without value and without lease.
fn keys_only(key: &[u8], version: &Version) -> Bytes {
    let mut out = Vec::with_capacity(key.len() + 24);
    Version { lease: 0, ..*version }.put_key_value(&mut out, key, &[]);
    out.into()
}

/// A stored key-value without its value (keys-only answers that are sorted by value keep the lease, as in etcd).
fn without_value(key_value: Bytes) -> Result<Bytes, Error> {
    Ok(KeyValue { value: Bytes::new(), ..decode_key_value(key_value)? }.encode_to_vec().into())
}

/// Answers a range under a lock that the caller holds; `current` is the newest revision that it may see.
pub(crate) fn range_in(
    core: &Arc<Core>,
    state: &State,
    request: &RangeRequest,
    current: i64,
) -> Result<RangeReply, Error> {
    let revision = state.read_revision(request.revision, current)?;
    let plan = Plan::new(request, revision);
    let mut gathered = Gathered::new(core);
    if !request.count_only {
        plan.gather(state, &plan.range, usize::MAX, &mut gathered);
    }
    let count = (request.count_only || gathered.more).then(|| state.count(&plan.range, revision));
    if plan.whole {
        plan.finish_whole(&state.view, &mut gathered)?;
    }
    Ok(gathered.into_reply(current, count))
}

/// Runs a validated range request.
pub(crate) fn range(core: &Arc<Core>, request: &RangeRequest) -> Result<RangeReply, Error> {
    for _ in 0..RESTARTS_MAX {
        if let Some(reply) = range_as_of(core, request, None)? {
            return Ok(reply);
        }
    }
    Err(Error::Compacted)
}

/// The same as if `current` were the newest revision. `None`: compaction overtook a range that named no revision.
pub(crate) fn range_as_of(
    core: &Arc<Core>,
    request: &RangeRequest,
    current: Option<i64>,
) -> Result<Option<RangeReply>, Error> {
    core.counters.ranges.fetch_add(1, Relaxed);
    let state = core.state.read();
    let current = current.unwrap_or(state.revision);
    if request.revision <= 0 && current < state.compact_revision {
        return Ok(None);
    }
    let single = request.range_end.is_empty();
    let at_head = request.revision <= 0 && current == state.revision;
    let limited = request.limit > 0 && (request.limit as usize) < KEYS_PER_TURN;
    if single || at_head && (request.count_only || (limited && !Plan::new(request, 0).whole)) {
        return range_in(core, &state, request, current).map(Some);
    }
    let revision = state.read_revision(request.revision, current)?;
    drop(state);
    range_in_turns(core, request, current, revision)
}

fn range_in_turns(
    core: &Arc<Core>,
    request: &RangeRequest,
    current: i64,
    revision: i64,
) -> Result<Option<RangeReply>, Error> {
    let plan = Plan::new(request, revision);
    let overtaken = || if request.revision > 0 { Err(Error::Compacted) } else { Ok(None) };
    let mut gathered = Gathered::new(core);
    let mut range = plan.range.clone();
    // Counting what lies behind the limit, or everything for a count, is the same walk with nothing kept.
    let mut counting = request.count_only.then_some(0i64);
    loop {
        let state = core.state.read();
        if revision < state.compact_revision {
            return overtaken();
        }
        let resume = match &mut counting {
            Some(count) => state.count_turn(&range, revision, KEYS_PER_TURN, count),
            None => plan.gather(&state, &range, KEYS_PER_TURN, &mut gathered),
        };
        if gathered.more && counting.is_none() {
            // etcd counts the whole range, not only the keys up to the limit: so counting starts at the range's first key.
            if revision == state.revision {
                counting = Some(state.count(&plan.range, revision));
                break;
            }
            counting = Some(0);
            range = plan.range.clone();
            continue;
        }
        match resume {
            Some(key) => range.start = key,
            None => break,
        }
    }
    if plan.whole && !request.count_only {
        // Sorted and filtered answers are read under one view; the positions gathered in turns stay right in it
        // unless segments were rewritten in between, so they are looked up again.
        let state = core.state.read();
        if revision < state.compact_revision {
            return overtaken();
        }
        for (key, version) in &mut gathered.hits {
            if let Some(found) = visible(state.index.get(key), revision) {
                *version = *found;
            }
        }
        let view = state.view.clone();
        drop(state);
        plan.finish_whole(&view, &mut gathered)?;
    }
    Ok(Some(gathered.into_reply(current, counting)))
}
