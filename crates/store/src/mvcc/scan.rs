//! Serves range requests: finds, filters and sorts the keys.
//!
//! A long scan releases the store's lock every few thousand keys; the work between two releases is called a *turn*. The
//! result is still consistent, because the index keeps the versions of the revision being read (MVCC). If that revision
//! is compacted between two turns, the scan restarts at the newest revision, or fails with `Error::Compacted` if the
//! request named a revision.

mod items;
mod value_order;

pub use items::{KeptFiles, RangeItems};

use crate::error::Error;
use crate::kv::encode::TAG_RANGE_KVS;
use crate::kv::range::{KeyRange, RangeEnd, prefix_end};
use crate::kv::tie_order;
use crate::mvcc::state::{Core, State, decode_key_value, key_work, visible};
use crate::storage::key_index::Version;
use crate::storage::revlog::{Location, SegmentSet};
use bytes::Bytes;
use parking_lot::RwLockReadGuard;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Maximum number of attempts for a read of the newest revision. While a long read runs, the store may move on and
/// compact the revision that is being read. The read then starts again at the newest revision.
pub(crate) const RESTARTS_MAX: usize = 8;

/// Maximum memory in bytes that one read may hold for record locations and for the keys of a keys-only reply.
pub const HELD_BYTES_MAX: usize = 384 << 20;
/// Maximum bytes of values that a sort holds at a time.
const SORTED_BYTES_MAX: usize = 128 << 20;
/// Estimated memory overhead in bytes for each key in a sort by value, not counting the key's record. The number is
/// also used to estimate the sort's CPU time.
const VALUED_HIT_BYTES: usize = 128;
/// Estimated CPU time that a sort spends on each key, in units of the time to process one byte (see
/// [`crate::apply::cost`]).
pub(crate) const SORT_WORK: usize = 384;
/// Maximum work that a range request may do on a thread that also serves other requests: about 2 ms of CPU time. One
/// unit of work is the time to process one byte. A request that needs more becomes a [`LongRange`].
pub const SHORT_WORK_MAX: u64 = 8 << 20;

/// The reply to a range request. Its key-values are still on disk.
#[derive(Clone, Debug)]
pub struct RangeReply {
    /// The store's revision at the time of the read, for the response header.
    pub revision: i64,
    /// Number of keys in the range, regardless of the limit.
    pub count: i64,
    /// Whether the limit left out any keys.
    pub more: bool,
    /// The key-values of the reply.
    pub items: RangeItems,
    /// The estimated CPU time that was spent to find and sort the keys, in units of the time to process one byte.
    pub work: u64,
}

/// The result of starting a range request. Only a cheap request is run at once, because the calling thread also serves
/// other requests.
pub enum RangeStart {
    /// The range was short and is complete.
    Done(RangeReply),
    /// The range is long, and the caller should run it on another thread.
    Long(LongRange),
}

/// A range request that needs too much CPU time to run on a thread that also serves other requests.
pub struct LongRange {
    core: Arc<Core>,
    request: RangeRequest,
    /// If the range is part of a transaction, the revision at which that transaction reads.
    current: Option<i64>,
}

impl LongRange {
    /// Returns whether running this range copies keys or values into memory, as a keys-only request and a sort by value
    /// do. Other ranges hold only the locations of records, which take far less memory.
    pub fn holds_contents(&self) -> bool {
        self.request.keys_only || Plan::new(&self.request).sorts_values()
    }

    /// Runs the range request to its end.
    ///
    /// If the request is part of a transaction, a compaction may remove the revision that the transaction reads. This
    /// method then returns `None`, and the caller must restart the transaction.
    pub fn run(self) -> Result<Option<RangeReply>, Error> {
        for _ in 0..RESTARTS_MAX {
            match in_turns(&self.core, &self.request, self.current, u64::MAX) {
                Ok(reply) => return Ok(Some(reply)),
                Err(Stop::Failed(error)) => return Err(error),
                Err(Stop::Overtaken) if self.current.is_some() => return Ok(None),
                Err(Stop::Overtaken | Stop::Long) => {}
            }
        }
        Err(Error::Compacted)
    }
}

/// The reason why a range ended without a reply.
enum Stop {
    Failed(Error),
    /// A compaction removed the revision that was being read. The request asked for the newest revision, not for a
    /// fixed one, so the read can start again at the revision that is now the newest.
    Overtaken,
    /// The range needs more CPU time than the `work_max` argument of `in_turns` allows.
    Long,
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// The execution plan of a range request.
pub(crate) struct Plan<'a> {
    request: &'a RangeRequest,
    pub(crate) keys: KeyRange,
    /// Maximum number of keys to collect from the index; 0 means no limit.
    pub(crate) gather_max: usize,
    /// Whether the collected keys must pass through `Plan::sort`. There are two cases:
    /// - The request asks for an order other than ascending by key.
    /// - The request filters by revision. Its `limit` must then be applied after the filters, and `sort` does that.
    pub(crate) is_sorted: bool,
    /// Whether the request asks for a limited number of the last keys.
    takes_last: bool,
}

/// A key that passed the filters and waits to be sorted.
struct Hit {
    /// The sort key in a sort by version, revision or value; otherwise 0.
    rank: i64,
    /// Index in [`Gathered::views`] of the set of segment files in which `location` is valid. The scan releases the
    /// store's lock from time to time, and compaction may then move records to new files. So the hits of one scan can
    /// belong to different sets.
    view: u32,
    location: Location,
    /// For a keys-only reply, the part of [`Gathered::keys`] that holds this key-value, encoded without its value.
    shown: Range<usize>,
}

/// The keys that a range request has collected from the index so far.
struct Gathered {
    items: RangeItems,
    hits: Vec<Hit>,
    views: Vec<Arc<SegmentSet>>,
    /// For a keys-only reply, a buffer of encoded `KeyValue` messages whose `value` field is left out.
    keys: Vec<u8>,
    count: usize,
    more: bool,
    work: u64,
}

impl Gathered {
    fn new(core: &Arc<Core>) -> Self {
        let items = RangeItems::empty(core, TAG_RANGE_KVS);
        Self { items, hits: Vec::new(), views: Vec::new(), keys: Vec::new(), count: 0, more: false, work: 0 }
    }

    /// Returns the bytes of memory in use. `keys` counts twice, because it is copied into `items` after the sort.
    fn held_bytes(&self) -> usize {
        self.items.held_bytes() + self.hits.len() * size_of::<Hit>() + 2 * self.keys.len()
    }

    /// Builds the reply. `count` is the number of keys in the whole range. If it is `None`, the number of gathered keys
    /// is used.
    fn into_reply(self, revision: i64, count: Option<i64>) -> RangeReply {
        let count = count.unwrap_or(self.count as i64);
        RangeReply { revision, count, more: self.more, items: self.items, work: self.work }
    }
}

impl<'a> Plan<'a> {
    pub(crate) fn new(request: &'a RangeRequest) -> Self {
        let by_key = request.sort_target == SortTarget::Key as i32;
        let unordered = request.sort_order == SortOrder::None as i32;
        let key_order = by_key && (unordered || request.sort_order == SortOrder::Ascend as i32);
        let filtered = request.min_mod_revision != 0
            || request.max_mod_revision != 0
            || request.min_create_revision != 0
            || request.max_create_revision != 0;

        let limit = usize::try_from(request.limit).unwrap_or(0);
        let gather_max = if filtered || !(key_order || unordered) {
            0
        } else if key_order || limit == 0 {
            limit
        } else {
            // The request names a sort target but no sort order. etcd then fetches only the first `limit + 1` keys,
            // sorts those, and returns `limit` of them. Do the same.
            limit.saturating_add(1)
        };

        let keys = KeyRange::new(request.key.clone(), request.range_end.clone());
        let takes_last = by_key && request.sort_order == SortOrder::Descend as i32 && !filtered && limit > 0;
        Self { request, keys, gather_max, is_sorted: !key_order || filtered, takes_last }
    }

    /// Returns the end of the range if the reply needs no earlier key. It has one key more than the limit, which shows
    /// that there are more. The index counts only the keys of the newest revision.
    pub(crate) fn tail(&self, state: &State, revision: i64) -> Option<KeyRange> {
        if !self.takes_last || revision < state.revision {
            return None;
        }
        let start = state.index.start_of_last(&self.keys, self.request.limit.unsigned_abs() + 1)?;
        Some(KeyRange { start: start.into(), ..self.keys.clone() })
    }

    /// If the request asks for the oldest or newest key of a lock's queue, returns that key and its neighbour, which shows
    /// that there are more. Returns `None` if only a scan can tell.
    fn end_of_queue<'s>(&self, state: &'s State, revision: i64) -> Option<Vec<&'s Bytes>> {
        let request = self.request;
        let asks_for_end = request.sort_target == SortTarget::Create as i32
            && request.limit == 1
            && self.gather_max == 0
            && !request.count_only
            && [request.min_mod_revision, request.max_mod_revision, request.min_create_revision] == [0; 3];
        if !asks_for_end
            || revision < state.revision
            || request.range_end != prefix_end(&request.key)
            || state.queue_order.length(&request.key)? != state.index.count_live(&self.keys)
        {
            return None;
        }

        let newest = if request.max_create_revision == 0 { i64::MAX } else { request.max_create_revision };
        let keys = state.queue_order.up_to(&request.key, newest);
        let is_descending = request.sort_order == SortOrder::Descend as i32;
        Some(if is_descending { keys.rev().take(2).collect() } else { keys.take(2).collect() })
    }

    pub(crate) fn sorts_values(&self) -> bool {
        self.request.sort_target == SortTarget::Value as i32 && !self.request.count_only
    }

    /// Adds keys from the start of the range `keys` to `gathered`. Stops after a bounded amount of work (one turn), so
    /// that the caller can release the store's lock. Returns the key at which the next call must begin, or `None` if
    /// the walk has ended.
    fn gather(&self, state: &State, keys: &KeyRange, revision: i64, gathered: &mut Gathered) -> Option<Bytes> {
        let mut work = gathered.work;
        let resume = state.walk_turn(keys, revision, &mut work, |key, version| {
            if self.gather_max > 0 && gathered.count == self.gather_max {
                gathered.more = true;
                return ControlFlow::Break(());
            }
            gathered.count += 1;

            if self.is_sorted {
                self.note_hit(gathered, &state.view, key, version);
            } else if self.request.keys_only {
                self.put_without_value(&mut gathered.keys, key, version);
                gathered.items.push_ready(&gathered.keys);
                gathered.keys.clear();
            } else {
                gathered.items.push_stored(&state.view, version.location);
            }
            ControlFlow::Continue(())
        });
        gathered.work = work;
        resume
    }

    /// Adds a key to `gathered.hits` if it passes the request's revision filters. As in etcd, the filters apply before
    /// the request's limit, and the reply's `count` still includes the keys that they reject.
    fn note_hit(&self, gathered: &mut Gathered, view: &Arc<SegmentSet>, key: &[u8], version: &Version) {
        let request = self.request;
        let passes = (request.max_mod_revision == 0 || version.main <= request.max_mod_revision)
            && (request.min_mod_revision == 0 || version.main >= request.min_mod_revision)
            && (request.max_create_revision == 0 || version.create_revision <= request.max_create_revision)
            && (request.min_create_revision == 0 || version.create_revision >= request.min_create_revision);
        if !passes {
            return;
        }

        if !gathered.views.last().is_some_and(|last| Arc::ptr_eq(last, view)) {
            gathered.views.push(view.clone());
        }
        let shown_from = gathered.keys.len();
        if request.keys_only {
            self.put_without_value(&mut gathered.keys, key, version);
        }
        let rank = match SortTarget::try_from(request.sort_target) {
            Ok(SortTarget::Version) => version.version,
            Ok(SortTarget::Create) => version.create_revision,
            Ok(SortTarget::Mod) => version.main,
            _ => 0,
        };
        let view = gathered.views.len() as u32 - 1;
        let shown = shown_from..gathered.keys.len();
        gathered.hits.push(Hit { rank, view, location: version.location, shown });
    }

    /// Appends an encoded `KeyValue` without its `value` field, for a keys-only reply. As in etcd, the `lease` field is
    /// also left out, unless the request sorts by value.
    fn put_without_value(&self, out: &mut Vec<u8>, key: &[u8], version: &Version) {
        let lease = if self.sorts_values() { version.lease } else { 0 };
        Version { lease, ..*version }.put_key_value(out, key, &[]);
    }

    /// Returns the total size of the records that the sort must read. That is 0 unless two or more keys are sorted by
    /// value.
    fn sorted_bytes(&self, gathered: &Gathered) -> u64 {
        let lengths = gathered.hits.iter().map(|hit| u64::from(hit.location.length));
        if self.sorts_values() && gathered.hits.len() > 1 { lengths.sum() } else { 0 }
    }

    /// Sorts `gathered.hits`, cuts them to the request's `limit`, and adds them to the reply's items.
    fn sort(&self, gathered: &mut Gathered) -> Result<(), Error> {
        let mut hits = std::mem::take(&mut gathered.hits);
        let descending = self.request.sort_order == SortOrder::Descend as i32;
        match SortTarget::try_from(self.request.sort_target) {
            Ok(SortTarget::Key) if descending => hits.reverse(),
            Ok(SortTarget::Version | SortTarget::Create | SortTarget::Mod) => {
                tie_order::sort_by(&mut hits, descending, &|left, right| left.rank.cmp(&right.rank));
            }
            Ok(SortTarget::Value) if hits.len() > 1 => {
                let lengths: Vec<u32> = hits.iter().map(|hit| hit.location.length).collect();
                let ranks = value_order::ranks(&lengths, SORTED_BYTES_MAX, |position| {
                    let Hit { view, location, .. } = hits[position];
                    let record = gathered.views[view as usize].read(location);
                    Ok(decode_key_value(
                        record.map_err(|error| gathered.items.core.report_corruption(&error))?.key_value,
                    )?
                    .value)
                })?;
                hits.iter_mut().zip(ranks).for_each(|(hit, rank)| hit.rank = rank);
                tie_order::sort_by(&mut hits, descending, &|left, right| left.rank.cmp(&right.rank));
            }
            _ => {}
        }

        let limit = usize::try_from(self.request.limit).ok().filter(|&limit| limit > 0).unwrap_or(usize::MAX);
        gathered.more = hits.len() > limit;
        for hit in hits.into_iter().take(limit) {
            if self.request.keys_only {
                gathered.items.push_ready(&gathered.keys[hit.shown]);
            } else {
                gathered.items.push_stored(&gathered.views[hit.view as usize], hit.location);
            }
        }
        Ok(())
    }
}

/// Serves a range while the caller holds the store's lock. `current` is the newest revision that the range may see.
///
/// This function limits neither work nor memory, because the apply loop calls it in the middle of a transaction, which
/// must not fail halfway. [`crate::apply::cost`] bounds the work of such a transaction before it starts.
pub(crate) fn range_in(
    core: &Arc<Core>,
    state: &State,
    request: &RangeRequest,
    current: i64,
) -> Result<RangeReply, Error> {
    let revision = state.read_revision(request.revision, current)?;
    let plan = Plan::new(request);
    let mut gathered = Gathered::new(core);

    let tail = plan.tail(state, revision);
    let queue_end = plan.end_of_queue(state, revision);
    if let Some(keys) = &queue_end {
        for key in keys {
            let version = visible(state.index.get(key), revision).expect("the keys of a queue exist");
            plan.note_hit(&mut gathered, &state.view, key, &version);
            gathered.work += key_work(key);
        }
    } else if !request.count_only {
        let mut resume = plan.gather(state, tail.as_ref().unwrap_or(&plan.keys), revision, &mut gathered);
        while let Some(start) = resume {
            resume = plan.gather(state, &KeyRange { start, ..plan.keys.clone() }, revision, &mut gathered);
        }
    }
    let has_skipped = gathered.more || tail.is_some() || queue_end.is_some();
    let count = (request.count_only || has_skipped).then(|| state.count(&plan.keys, revision));

    if plan.is_sorted {
        plan.sort(&mut gathered)?;
    }
    Ok(gathered.into_reply(current, count))
}

/// Serves a validated range request if it needs at most `SHORT_WORK_MAX` of work. Otherwise returns it as a
/// `LongRange`, to be run on another thread. If the range is part of a transaction, `current` is the revision at which
/// that transaction reads.
pub(crate) fn begin(core: &Arc<Core>, request: &RangeRequest, current: Option<i64>) -> Result<RangeStart, Error> {
    core.counters.ranges.fetch_add(1, Relaxed);
    match in_turns(core, request, current, SHORT_WORK_MAX) {
        Ok(reply) => Ok(RangeStart::Done(reply)),
        Err(Stop::Failed(error)) => Err(error),
        Err(Stop::Long | Stop::Overtaken) => {
            Ok(RangeStart::Long(LongRange { core: core.clone(), request: request.clone(), current }))
        }
    }
}

/// Serves a range that no client has asked for. Returns `None` if that takes more than `work_max`.
pub(crate) fn within(core: &Arc<Core>, request: &RangeRequest, work_max: u64) -> Result<Option<RangeReply>, Error> {
    match in_turns(core, request, None, work_max) {
        Ok(reply) => Ok(Some(reply)),
        Err(Stop::Failed(error)) => Err(error),
        Err(Stop::Long | Stop::Overtaken) => Ok(None),
    }
}

/// A read of one revision that releases the store's lock between its turns.
struct Reading<'a> {
    core: &'a Core,
    request: &'a RangeRequest,
    revision: i64,
    work_max: u64,
}

/// The store's lock, as a reader holds it.
type Locked<'a> = RwLockReadGuard<'a, State>;

impl<'a> Reading<'a> {
    /// Lets the writer in, and takes the lock again unless the read must stop.
    fn next_turn(&self, state: Locked<'a>, gathered: &Gathered) -> Result<Locked<'a>, Stop> {
        drop(state);
        if gathered.held_bytes() > HELD_BYTES_MAX {
            return Err(Error::AnswerTooLarge.into());
        }
        if gathered.work > self.work_max {
            return Err(Stop::Long);
        }

        let state = self.core.state.read();
        if self.revision < state.compact_revision {
            return Err(if self.request.revision > 0 { Error::Compacted.into() } else { Stop::Overtaken });
        }
        Ok(state)
    }

    /// Gives up at once if visiting all of `rest` is certain to take too long, because the work so far is lost then.
    fn ensure_short(&self, state: &State, rest: &KeyRange, gathered: &Gathered) -> Result<(), Stop> {
        let is_long =
            self.work_max < u64::MAX && gathered.work + state.index.count_live(rest) * key_work(&[]) > self.work_max;
        if is_long { Err(Stop::Long) } else { Ok(()) }
    }

    /// Counts the keys of a range. At an older revision it must visit them, or those since an earlier page.
    fn count(&self, mut state: Locked<'a>, keys: &KeyRange, gathered: &mut Gathered) -> Result<i64, Stop> {
        if self.revision == state.revision {
            return Ok(state.count(keys, self.revision));
        }

        let earlier = state.known_counts.lock().around(keys, self.revision);
        let earlier = earlier
            .map(|(start, count)| (KeyRange { start, end: RangeEnd::Before(keys.start.clone()) }, count))
            .filter(|(passed, _)| state.index.count_live(passed) <= state.index.count_live(keys));
        let (mut walked, mut count, step) = earlier.map_or((keys.clone(), 0, 1), |(passed, count)| (passed, count, -1));

        while let Some(start) = state.walk_turn(&walked, self.revision, &mut gathered.work, |_, _| {
            count += step;
            ControlFlow::Continue(())
        }) {
            walked.start = start;
            self.ensure_short(&state, &walked, gathered)?;
            state = self.next_turn(state, gathered)?;
        }
        Ok(count)
    }
}

/// Serves a range request, and releases the store's lock after every few thousand keys so that writes can proceed.
/// Gives up with `Stop::Long` when the estimated CPU time exceeds `work_max`.
fn in_turns(core: &Arc<Core>, request: &RangeRequest, current: Option<i64>, work_max: u64) -> Result<RangeReply, Stop> {
    let mut state = core.state.read();
    let current = current.unwrap_or(state.revision);
    if request.revision <= 0 && current < state.compact_revision {
        return Err(Stop::Overtaken);
    }
    if request.range_end.is_empty() {
        return Ok(range_in(core, &state, request, current)?);
    }

    let revision = state.read_revision(request.revision, current)?;
    let reading = Reading { core, request, revision, work_max };
    let plan = Plan::new(request);
    if plan.end_of_queue(&state, revision).is_some() {
        return Ok(range_in(core, &state, request, current)?);
    }

    let mut gathered = Gathered::new(core);
    let tail = plan.tail(&state, revision);
    let mut count = tail.is_some().then(|| state.count(&plan.keys, revision));

    // A snapshot may replace the state between two turns. The new state must not learn a count from the old one.
    let known_counts = (plan.gather_max > 0).then(|| state.known_counts.clone());
    let mut keys = tail.unwrap_or_else(|| plan.keys.clone());
    while !request.count_only
        && let Some(start) = plan.gather(&state, &keys, revision, &mut gathered)
    {
        // The index can count only until the next write.
        if count.is_none() && plan.gather_max > 0 && revision == state.revision {
            count = Some(state.count(&plan.keys, revision));
        }
        keys.start = start;
        if plan.gather_max == 0 {
            reading.ensure_short(&state, &keys, &gathered)?;
        }
        state = reading.next_turn(state, &gathered)?;
    }

    // As in etcd, the reply's `count` includes the keys beyond the limit.
    if count.is_none() && (request.count_only || gathered.more) {
        count = Some(reading.count(state, &plan.keys, &mut gathered)?);
    } else {
        drop(state);
    }
    if let Some((known_counts, count)) = known_counts.zip(count) {
        known_counts.lock().keep(&plan.keys, revision, count);
    }

    if plan.is_sorted && !request.count_only {
        let sorted_bytes = plan.sorted_bytes(&gathered);
        let valued_bytes = if sorted_bytes > 0 { gathered.hits.len() * VALUED_HIT_BYTES } else { 0 };
        if gathered.held_bytes() + valued_bytes + SORTED_BYTES_MAX.min(sorted_bytes as usize) > HELD_BYTES_MAX {
            return Err(Error::AnswerTooLarge.into());
        }
        gathered.work += sorted_bytes + 8 * valued_bytes as u64 + (gathered.hits.len() * SORT_WORK) as u64;
        if gathered.work > work_max {
            return Err(Stop::Long);
        }
        plan.sort(&mut gathered)?;
    }
    Ok(gathered.into_reply(current, count))
}
