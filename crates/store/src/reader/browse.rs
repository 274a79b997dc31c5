//! Lists a range as keys and directories, or searches the names of its keys. Neither reads a value.

use crate::kv::range::{KeyRange, RangeEnd};
use crate::mvcc::state::{Core, State, TURN_WORK};
use bytes::Bytes;
use memchr::memmem::Finder;
use quorate_proto::quoratepb::{BrowseEntry, BrowseRequest, BrowseResponse};
use std::ops::ControlFlow;

/// The most entries in one response, and the bytes of names after which it takes no further entry.
const ENTRIES_MAX: usize = 1_000;
const BYTES_MAX: usize = 1 << 20;
/// The most work of one search, which covers about a million short keys.
const SEARCH_WORK_MAX: u64 = 128 * TURN_WORK;

/// The entries of a response.
struct Listing {
    entries: Vec<BrowseEntry>,
    bytes: usize,
    limit: usize,
}

impl Listing {
    fn is_full(&self) -> bool {
        self.entries.len() >= self.limit || self.bytes >= BYTES_MAX
    }

    fn push(&mut self, name: Bytes, keys: u64) {
        self.bytes += name.len();
        self.entries.push(BrowseEntry { name, keys });
    }
}

pub(super) fn browse(core: &Core, request: &BrowseRequest) -> BrowseResponse {
    let limit = if request.limit == 0 { ENTRIES_MAX } else { ENTRIES_MAX.min(request.limit as usize) };
    let mut listing = Listing { entries: Vec::new(), bytes: 0, limit };
    let range = KeyRange::new(request.key.clone(), request.range_end.clone());

    let depth = request.depth as usize;
    let next = if request.contains.is_empty() {
        list(core, range, depth, &mut listing)
    } else {
        search(core, range, depth, &Finder::new(&request.contains), &mut listing)
    };
    BrowseResponse { header: None, entries: listing.entries, next: next.unwrap_or_default() }
}

/// Lists keys and directories, and returns the first key that is left. The index counts a directory's keys without visiting them.
fn list(core: &Core, mut range: KeyRange, depth: usize, listing: &mut Listing) -> Option<Bytes> {
    loop {
        let state = core.state.read();
        let key = first_key(&state, &range)?;
        if listing.is_full() {
            return Some(key);
        }

        // A key that ends with its first slash is listed as a key, and the keys after it as a directory of the same name.
        let slash = key.iter().skip(depth).position(|&byte| byte == b'/').map(|position| depth + position + 1);
        let after = if let Some(end) = slash.filter(|&end| end < key.len()) {
            let directory = range.within_prefix(&key[..end]);
            listing.push(key.slice(..end), state.index.count_live(&directory));
            directory.exclusive_end()
        } else {
            listing.push(key.clone(), 0);
            KeyRange::new(key, Bytes::new()).exclusive_end()
        };

        range.start = after.filter(|_| range.end != RangeEnd::Single)?;
    }
}

/// Lists the keys that contain a text, and returns the key at which the search stopped early.
fn search(core: &Core, mut range: KeyRange, depth: usize, text: &Finder<'_>, listing: &mut Listing) -> Option<Bytes> {
    let mut work = 0;
    while work < SEARCH_WORK_MAX {
        let mut left_over = None;
        let resume = core.state.read().walk_turn(&range, i64::MAX, &mut work, |key, _| {
            if key.get(depth..).and_then(|name| text.find(name)).is_none() {
                return ControlFlow::Continue(());
            }
            if listing.is_full() {
                left_over = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            listing.push(Bytes::copy_from_slice(key), 0);
            ControlFlow::Continue(())
        });

        let Some(next) = resume else { return left_over };
        range.start = next;
    }
    Some(range.start)
}

fn first_key(state: &State, range: &KeyRange) -> Option<Bytes> {
    let mut first = None;
    state.index.walk_live(range, &mut |key, _| {
        first = Some(Bytes::copy_from_slice(key));
        ControlFlow::Break(())
    });
    first
}
