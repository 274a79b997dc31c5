//! The key index as a B+ tree. Leaves hold the keys and their histories. Inner nodes also count the live keys in each
//! child, so the keys of a range can be counted in O(log n). The rules for the versions of a key are in `history`.
//!
//! The tree keeps these invariants:
//!
//! - All leaves are at the same depth.
//! - `separators[i]` is greater than every key in child `i`, and at most the first key in child `i + 1`.
//! - `live[i]` is the number of live keys in child `i`.

use super::garbage::Garbage;
use super::history::Versions;
use super::keys::{KeyList, reserve_gradually, shared_bytes};
use super::leaf::{LEAF_KEYS_MAX, Leaf};
use super::version::Version;
use crate::kv::range::{KeyRange, RangeEnd};
use crate::kv::revision::Revision;
use crate::storage::revlog::Location;
use std::iter;
use std::mem;
use std::ops::ControlFlow;

/// Maximum number of children of an inner node.
const CHILDREN_MAX: usize = 64;
/// A node splits when its keys total more than this many bytes, even if it has room for more keys. This limits the
/// bytes that an insertion must move.
const NODE_KEY_BYTES_MAX: usize = 16 << 10;
/// An inner node that exceeds `NODE_KEY_BYTES_MAX` splits only if it has at least this many children. Otherwise one
/// very long key could split even a node with two children, and the tree would grow needlessly deep.
const CHILDREN_MIN_TO_SPLIT: usize = 4;

/// A callback that a walk calls with each key and its versions. It returns whether the walk continues.
type Visit<'a> = dyn FnMut(&[u8], Versions<'_>) -> ControlFlow<()> + 'a;

/// An ordered index from each key to its versions. It is a B+ tree that also counts the live keys in each subtree.
#[derive(Default)]
pub struct KeyIndex {
    root: Node,
    keys: u64,
    live: u64,
    current_bytes: u64,
    versions: u64,
    appended: u64,
    compacted: u64,
}

impl KeyIndex {
    /// Creates an empty index.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of keys that currently exist, that is, whose newest version is not a deletion.
    pub fn live(&self) -> u64 {
        self.live
    }

    /// Returns the size of the records that hold the present values of these keys.
    pub(crate) fn current_bytes(&self) -> u64 {
        self.current_bytes
    }

    /// Returns the number of keys, including deleted keys that are not yet compacted.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the number of versions, including deletions.
    pub fn versions(&self) -> u64 {
        self.versions
    }

    /// Returns how many versions were appended since the index was created or read from the index file.
    pub(crate) fn appended(&self) -> u64 {
        self.appended
    }

    /// Returns how many versions compaction has dropped (`prune`) or moved (`relocate`) since the index was created or
    /// read from the index file.
    pub(crate) fn compacted(&self) -> u64 {
        self.compacted
    }

    /// Adds the newest version of a key, and returns the key's previous version.
    ///
    /// Panics unless `version` is newer than all versions of the key, because changes arrive in revision order.
    pub fn append(&mut self, key: &[u8], version: Version) -> Option<Version> {
        self.appended += 1;
        let appended = self.root.append(key, version, Edge::Right);
        if let Some(split) = appended.split {
            self.root = Node::above(mem::take(&mut self.root), split);
        }

        self.live = changed(self.live, appended.live_change);
        self.current_bytes =
            (self.current_bytes + value_bytes(Some(version))).saturating_sub(value_bytes(appended.previous));
        self.versions += 1;
        if appended.previous.is_none() {
            self.keys += 1;
        }
        appended.previous
    }

    /// Returns all versions of a key. The result is empty if the index does not have the key.
    pub fn get(&self, key: &[u8]) -> Versions<'_> {
        let leaf = self.root.leaf(key);
        leaf.keys.search(key).map(|position| leaf.versions(position)).unwrap_or_default()
    }

    /// Counts the keys that currently exist in the range, in O(log n). Deleted keys do not count.
    pub fn count_live(&self, range: &KeyRange) -> u64 {
        match &range.end {
            _ if range.is_empty() => 0,
            RangeEnd::Single => self.get(&range.start).last().is_some_and(|newest| !newest.is_deletion()).into(),
            RangeEnd::Open => self.live - self.root.live_below(&range.start),
            RangeEnd::Before(end) => self.root.live_below(end) - self.root.live_below(&range.start),
        }
    }

    /// Returns the key at which the last `count` existing keys of a range begin, in O(log n). Returns `None` if the range
    /// has no more than these.
    pub(crate) fn start_of_last(&self, range: &KeyRange, count: u64) -> Option<Vec<u8>> {
        let skipped = self.count_live(range).checked_sub(count).filter(|&skipped| skipped > 0)?;
        self.root.live_key(self.root.live_below(&range.start) + skipped)
    }

    /// Calls `visit` with each key in the range and its versions, in key order, until `visit` breaks. To resume later,
    /// start a range at the last key followed by a zero byte.
    pub fn walk(&self, range: &KeyRange, visit: &mut Visit<'_>) {
        self.walk_wanted(range, KeyFilter::All, visit);
    }

    /// Works like [`Self::walk`], but skips keys whose newest version is a deletion. Long runs of deleted keys cost
    /// almost nothing, because subtrees without live keys are skipped as a whole.
    pub fn walk_live(&self, range: &KeyRange, visit: &mut Visit<'_>) {
        self.walk_wanted(range, KeyFilter::Live, visit);
    }

    fn walk_wanted(&self, range: &KeyRange, wanted: KeyFilter, visit: &mut Visit<'_>) {
        match &range.end {
            _ if range.is_empty() => {}
            RangeEnd::Single => {
                let versions = self.get(&range.start);
                if wanted.includes(versions) {
                    let _ = visit(&range.start, versions);
                }
            }
            RangeEnd::Open => {
                let _ = self.root.walk(&range.start, None, wanted, visit);
            }
            RangeEnd::Before(end) => {
                let _ = self.root.walk(&range.start, Some(end), wanted, visit);
            }
        }
    }

    /// Does one step of a compaction at `compact_revision`. The step processes up to `keys_max` keys that follow the
    /// key `after`. A `keys_max` of 0 counts as 1. Returns the last key processed, to be passed as `after` to the next
    /// step, or `None` at the end of the index.
    ///
    /// Each key keeps all versions above `compact_revision`. It also keeps its newest version at or below that
    /// revision, unless that version is a deletion below `compact_revision`. `dead` is called with the location of each
    /// dropped version. Replaced leaves are added to `garbage`, so that the caller can free their memory later.
    pub fn prune(
        &mut self,
        after: Option<&[u8]>,
        keys_max: usize,
        compact_revision: i64,
        dead: &mut dyn FnMut(Location),
        garbage: &mut Garbage,
    ) -> Option<Vec<u8>> {
        let mut pruning = Pruning {
            compact_revision,
            keys_left: keys_max.max(1),
            dead,
            garbage,
            last: None,
            keys_removed: 0,
            versions_removed: 0,
        };
        self.root.prune(after, &mut pruning);

        let Pruning { last, keys_removed, versions_removed, .. } = pruning;
        self.keys -= keys_removed;
        self.versions -= versions_removed;
        self.compacted += versions_removed;

        // Shrink the tree while its root has at most one child.
        loop {
            match &mut self.root {
                Node::Inner(inner) if inner.children.len() <= 1 => {
                    self.root = inner.children.pop().unwrap_or_default();
                }
                _ => return last,
            }
        }
    }

    /// Updates the location of a version whose record moved from `from` to `to`. Returns false, and changes nothing, if
    /// the index does not have this version at `from`.
    pub fn relocate(&mut self, key: &[u8], main: i64, sub: u32, from: Location, to: Location) -> bool {
        let leaf = self.root.leaf_mut(key);
        let Ok(position) = leaf.keys.search(key) else { return false };
        let is_moved = leaf.relocate(position, Revision { main, sub: sub.into() }, from, to);
        self.compacted += u64::from(is_moved);
        is_moved
    }

    /// Returns the leaf that holds `key` or would hold it. Also returns a lower bound for the keys of the next leaf, or
    /// `None` if there is no next leaf.
    pub(super) fn leaf_from(&self, key: &[u8]) -> (&Leaf, Option<Vec<u8>>) {
        let (mut node, mut next) = (&self.root, None);
        loop {
            match node {
                Node::Leaf(leaf) => return (leaf, next),
                Node::Inner(inner) => {
                    let position = inner.separators.up_to(key);
                    if position < inner.separators.len() {
                        next = Some(inner.separators.get(position));
                    }
                    node = &inner.children[position];
                }
            }
        }
    }

    /// Adds a whole leaf after the last leaf. Its keys must be greater than all keys in the index. If they are not, the
    /// call changes nothing and returns false.
    pub(super) fn push_leaf(&mut self, leaf: Leaf) -> bool {
        let (first, last) = (leaf.keys.get(0), self.root.last_key());
        if last.as_ref().is_some_and(|last| *last >= first) {
            return false;
        }

        let live = leaf.live_before(leaf.len());
        self.live += live;
        self.current_bytes += (0..leaf.len()).map(|position| value_bytes(leaf.versions(position).last())).sum::<u64>();
        self.keys += leaf.len() as u64;
        self.versions += leaf.histories.iter().fold(leaf.len(), |sum, history| sum + history.len()) as u64;

        let right = Node::Leaf(leaf);
        let Some(last) = last else {
            self.root = right;
            return true;
        };
        if let Some(split) = self.root.push_leaf(Split { separator: shortest_separator(&last, first), right }, live) {
            self.root = Node::above(mem::take(&mut self.root), split);
        }
        true
    }

    /// Panics unless every invariant of the tree holds.
    #[cfg(test)]
    pub(super) fn check(&self) {
        let mut totals = Totals::default();
        self.root.check(None, None, &mut totals);
        let expected = Totals { keys: self.keys, live: self.live, versions: self.versions };
        assert_eq!(totals, expected, "keys, live keys and versions");
    }
}

/// The counts that `check` recomputes from the leaves.
#[cfg(test)]
#[derive(Debug, Default, PartialEq, Eq)]
struct Totals {
    keys: u64,
    live: u64,
    versions: u64,
}

/// Whether a node is the rightmost node on its level of the tree. This decides where a full node splits. Normally it
/// splits in the middle. But if the new entry is the last one of a rightmost node, only that entry is split off. So
/// inserting keys in ascending order leaves full nodes instead of half-full ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Edge {
    Right,
    Inside,
}

/// The keys that a walk visits.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyFilter {
    All,
    /// Only the keys whose newest version is not a deletion.
    Live,
}

impl KeyFilter {
    fn includes(self, versions: Versions<'_>) -> bool {
        versions.last().is_some_and(|newest| self == Self::All || !newest.is_deletion())
    }
}

/// The effect of an insertion on a subtree.
struct Appended {
    previous: Option<Version>,
    live_change: i64,
    split: Option<Split>,
}

/// The right part of a node that was split. `separator` is greater than all keys in the left part, and at most the
/// first key in `right`.
struct Split {
    separator: Vec<u8>,
    right: Node,
}

/// The arguments and running totals of one call of `prune`.
struct Pruning<'a> {
    compact_revision: i64,
    keys_left: usize,
    dead: &'a mut dyn FnMut(Location),
    garbage: &'a mut Garbage,
    last: Option<Vec<u8>>,
    keys_removed: u64,
    versions_removed: u64,
}

enum Node {
    Leaf(Leaf),
    Inner(Inner),
}

struct Inner {
    separators: KeyList,
    children: Vec<Node>,
    live: Vec<u64>,
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Leaf::default())
    }
}

impl Node {
    /// Creates a new root above the two parts of a root that was split.
    fn above(left: Self, split: Split) -> Self {
        let mut separators = KeyList::default();
        separators.insert(0, &split.separator);
        let live = vec![left.live(), split.right.live()];
        Self::Inner(Inner { separators, children: vec![left, split.right], live })
    }

    fn live(&self) -> u64 {
        match self {
            Self::Leaf(leaf) => leaf.live_before(leaf.len()),
            Self::Inner(inner) => inner.live.iter().sum(),
        }
    }

    fn leaf(&self, key: &[u8]) -> &Leaf {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => return leaf,
                Self::Inner(inner) => node = &inner.children[inner.separators.up_to(key)],
            }
        }
    }

    fn leaf_mut(&mut self, key: &[u8]) -> &mut Leaf {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => return leaf,
                Self::Inner(inner) => node = &mut inner.children[inner.separators.up_to(key)],
            }
        }
    }

    fn last_key(&self) -> Option<Vec<u8>> {
        match self {
            Self::Leaf(leaf) => leaf.len().checked_sub(1).map(|last| leaf.keys.get(last)),
            Self::Inner(inner) => inner.children.last()?.last_key(),
        }
    }

    /// Adds a leaf with `live` live keys after the last leaf of this subtree. This works exactly as if the last leaf
    /// had split, so the new leaf is passed as a `Split`. If the result is a node, the caller must insert it to the
    /// right of this one.
    fn push_leaf(&mut self, leaf: Split, live: u64) -> Option<Split> {
        let Self::Inner(inner) = self else { return Some(leaf) };
        let last = inner.children.len() - 1;
        inner.live[last] += live;
        let split = inner.children[last].push_leaf(leaf, live)?;
        inner.adopt(last, split, Edge::Right)
    }

    /// Returns the live key that has `rank` live keys before it.
    fn live_key(&self, mut rank: u64) -> Option<Vec<u8>> {
        match self {
            Self::Leaf(leaf) => {
                let mut live = (0..leaf.len()).filter(|&position| KeyFilter::Live.includes(leaf.versions(position)));
                live.nth(rank as usize).map(|position| leaf.keys.get(position))
            }
            Self::Inner(inner) => {
                for (child, &live) in iter::zip(&inner.children, &inner.live) {
                    if rank < live {
                        return child.live_key(rank);
                    }
                    rank -= live;
                }
                None
            }
        }
    }

    /// Counts the live keys that are less than `key`.
    fn live_below(&self, key: &[u8]) -> u64 {
        let mut node = self;
        let mut count = 0;
        loop {
            match node {
                Self::Leaf(leaf) => return count + leaf.live_before(leaf.keys.below(key)),
                Self::Inner(inner) => {
                    let position = inner.separators.up_to(key);
                    count += inner.live[..position].iter().sum::<u64>();
                    node = &inner.children[position];
                }
            }
        }
    }

    fn append(&mut self, key: &[u8], version: Version, edge: Edge) -> Appended {
        match self {
            Self::Leaf(leaf) => append_to_leaf(leaf, key, version, edge),
            Self::Inner(inner) => inner.append(key, version, edge),
        }
    }

    fn walk(&self, start: &[u8], end: Option<&[u8]>, wanted: KeyFilter, visit: &mut Visit<'_>) -> ControlFlow<()> {
        match self {
            Self::Leaf(leaf) => {
                let from = leaf.keys.below(start);
                let to = end.map_or(leaf.keys.len(), |end| leaf.keys.below(end));
                leaf.keys.each(from..to, |position, key| {
                    let versions = leaf.versions(position);
                    if wanted.includes(versions) { visit(key, versions) } else { ControlFlow::Continue(()) }
                })?;
            }
            Self::Inner(inner) => {
                let from = inner.separators.up_to(start);
                let to = end.map_or(inner.separators.len(), |end| inner.separators.below(end));
                for (child, live) in iter::zip(&inner.children, &inner.live).take(to + 1).skip(from) {
                    if wanted == KeyFilter::All || *live > 0 {
                        child.walk(start, end, wanted, visit)?;
                    }
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn prune(&mut self, after: Option<&[u8]>, pruning: &mut Pruning<'_>) {
        match self {
            Self::Leaf(leaf) => pruning.prune_leaf(leaf, after),
            Self::Inner(inner) => inner.prune(after, pruning),
        }
    }

    fn is_empty(&self) -> bool {
        match self {
            Self::Leaf(leaf) => leaf.len() == 0,
            Self::Inner(inner) => inner.children.is_empty(),
        }
    }

    /// Returns whether this node and its right sibling together fill at most half a node. If so, they can be merged
    /// without having to split again soon.
    fn fits_with(&self, right: &Self) -> bool {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => {
                left.len() + right.len() <= LEAF_KEYS_MAX / 2
                    && left.keys.byte_length() + right.keys.byte_length() <= NODE_KEY_BYTES_MAX / 2
            }
            (Self::Inner(left), Self::Inner(right)) => {
                left.children.len() + right.children.len() <= CHILDREN_MAX / 2
                    && left.separators.byte_length() + right.separators.byte_length() <= NODE_KEY_BYTES_MAX / 2
            }
            _ => false,
        }
    }

    /// Merges the right sibling into this node. `separator` is the parent's separator between the two.
    fn merge(&mut self, separator: &[u8], right: Self) {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => left.append(right),
            (Self::Inner(left), Self::Inner(right)) => {
                left.separators.insert(left.separators.len(), separator);
                left.separators.append(&right.separators);
                left.children.extend(right.children);
                left.live.extend(right.live);
            }
            _ => unreachable!("neighbours are equally deep"),
        }
    }

    #[cfg(test)]
    fn check(&self, low: Option<&[u8]>, high: Option<&[u8]>, totals: &mut Totals) {
        let in_bounds = |key: &[u8]| low.is_none_or(|low| key >= low) && high.is_none_or(|high| key < high);
        match self {
            Self::Leaf(leaf) => {
                assert_eq!(leaf.keys.len(), leaf.newest.len());
                assert!(leaf.keys.len() <= LEAF_KEYS_MAX);
                assert!(leaf.histories.is_sorted_by(|left, right| left.position < right.position));
                assert!(leaf.histories.iter().all(|older| older.len() > 0 && usize::from(older.position) < leaf.len()));
                for position in 0..leaf.len() {
                    assert!(in_bounds(&leaf.keys.get(position)), "a key lies between its separators");
                    assert!(position == 0 || leaf.keys.get(position - 1) < leaf.keys.get(position), "keys rise");
                    totals.keys += 1;
                    totals.versions += leaf.versions(position).len() as u64;
                }
                totals.live += leaf.live_before(leaf.len());
            }
            Self::Inner(inner) => {
                assert_eq!(inner.separators.len() + 1, inner.children.len());
                assert_eq!(inner.live.len(), inner.children.len());
                assert!(inner.children.len() <= CHILDREN_MAX);
                for (position, child) in inner.children.iter().enumerate() {
                    assert!(!child.is_empty(), "no node is empty");
                    assert_eq!(inner.live[position], child.live(), "the count of a subtree");
                    let below = position.checked_sub(1).map(|before| inner.separators.get(before));
                    let above = (position < inner.separators.len()).then(|| inner.separators.get(position));
                    assert!(above.as_deref().is_none_or(in_bounds));
                    child.check(below.as_deref().or(low), above.as_deref().or(high), totals);
                }
            }
        }
    }
}

/// Returns the length of a version's record, or 0 if it holds no value.
fn value_bytes(version: Option<Version>) -> u64 {
    version.filter(|version| !version.is_deletion()).map_or(0, |version| u64::from(version.location.length))
}

fn append_to_leaf(leaf: &mut Leaf, key: &[u8], version: Version, edge: Edge) -> Appended {
    let live = i64::from(!version.is_deletion());
    let position = match leaf.keys.search(key) {
        Ok(position) => {
            let previous = leaf.push(position, version);
            return Appended {
                previous: Some(previous),
                live_change: live - i64::from(!previous.is_deletion()),
                split: None,
            };
        }
        Err(position) => position,
    };
    leaf.insert(position, key, version);

    let count = leaf.len();
    let is_full = count > LEAF_KEYS_MAX || (leaf.keys.byte_length() > NODE_KEY_BYTES_MAX && count > 1);
    let split = is_full.then(|| {
        let at = if edge == Edge::Right && position + 1 == count { count - 1 } else { count / 2 };
        let separator = shortest_separator(&leaf.keys.get(at - 1), leaf.keys.get(at));
        Split { separator, right: Node::Leaf(leaf.split_off(at)) }
    });
    Appended { previous: None, live_change: live, split }
}

impl Pruning<'_> {
    fn prune_leaf(&mut self, leaf: &mut Leaf, after: Option<&[u8]>) {
        let from = after.map_or(0, |after| leaf.keys.up_to(after));
        let count = (leaf.len() - from).min(self.keys_left);
        self.keys_left -= count;
        if self.keys_left == 0 && count > 0 {
            self.last = Some(leaf.keys.get(from + count - 1));
        }

        let mut forgotten = [0; LEAF_KEYS_MAX];
        for (position, forgotten) in forgotten.iter_mut().enumerate().skip(from).take(count) {
            let versions = leaf.versions(position);
            *forgotten = versions.forgotten(self.compact_revision);
            versions.range(0..*forgotten).for_each(|version| (self.dead)(version.location));
            self.versions_removed += *forgotten as u64;
            self.keys_removed += u64::from(*forgotten == versions.len());
        }

        if forgotten.iter().any(|&versions| versions > 0) {
            self.garbage.push(leaf.forget(&forgotten));
        }
    }
}

impl Inner {
    fn append(&mut self, key: &[u8], version: Version, edge: Edge) -> Appended {
        let position = self.separators.up_to(key);
        let is_last = position + 1 == self.children.len();
        let child_edge = if is_last { edge } else { Edge::Inside };
        let mut appended = self.children[position].append(key, version, child_edge);
        self.live[position] = changed(self.live[position], appended.live_change);

        appended.split = appended.split.and_then(|split| self.adopt(position, split, child_edge));
        appended
    }

    /// Inserts `split.right` after the child at `position`, which has just split. If that makes this node too large,
    /// this node splits too, and its right part is returned. `edge` tells whether the child was the rightmost node on
    /// its level.
    fn adopt(&mut self, position: usize, split: Split, edge: Edge) -> Option<Split> {
        let right_live = split.right.live();
        self.live[position] -= right_live;
        reserve_gradually(&mut self.live, 1);
        self.live.insert(position + 1, right_live);
        self.separators.insert(position, &split.separator);
        reserve_gradually(&mut self.children, 1);
        self.children.insert(position + 1, split.right);

        let count = self.children.len();
        let is_full = count > CHILDREN_MAX
            || (self.separators.byte_length() > NODE_KEY_BYTES_MAX && count >= CHILDREN_MIN_TO_SPLIT);
        is_full.then(|| self.split(if edge == Edge::Right { count - 1 } else { count / 2 }))
    }

    /// Moves the children from `position` on into a new node. The separator before them moves up to the parent.
    fn split(&mut self, position: usize) -> Split {
        let separators = self.separators.split_off(position);
        let separator = self.separators.get(position - 1);
        self.separators.remove(position - 1);
        let children = self.children.split_off(position);
        self.children.shrink_to_fit();
        let live = self.live.split_off(position);
        self.live.shrink_to_fit();
        Split { separator, right: Node::Inner(Self { separators, children, live }) }
    }

    fn prune(&mut self, after: Option<&[u8]>, pruning: &mut Pruning<'_>) {
        let first = after.map_or(0, |after| self.separators.up_to(after));
        let mut position = first;
        // Pass `after` only to the first child visited. All keys in the later children are greater than `after`.
        let mut starts = iter::once(after).chain(iter::repeat(None));
        while position < self.children.len() && pruning.keys_left > 0 {
            self.children[position].prune(starts.next().flatten(), pruning);
            position += 1;
        }
        self.tidy(first.saturating_sub(1), position);
    }

    /// Removes empty children and merges small siblings, among the children at positions `first..end`.
    fn tidy(&mut self, first: usize, end: usize) {
        let mut position = first;
        let mut left = end - first;
        while left > 0 {
            left -= 1;
            if self.children[position].is_empty() {
                self.children.remove(position);
                self.live.remove(position);
                if self.separators.len() > 0 {
                    self.separators.remove(position.saturating_sub(1));
                }
            } else if position > 0 && self.children[position - 1].fits_with(&self.children[position]) {
                let right = self.children.remove(position);
                self.live[position - 1] += self.live.remove(position);
                self.children[position - 1].merge(&self.separators.get(position - 1), right);
                self.separators.remove(position - 1);
            } else {
                position += 1;
            }
        }
    }
}

/// Returns a count of live keys with `change` added.
fn changed(live: u64, change: i64) -> u64 {
    live.checked_add_signed(change).expect("a count of live keys covers the key that changed")
}

/// Returns the shortest key that is greater than `left` and at most `right`. Requires `left < right`.
fn shortest_separator(left: &[u8], mut right: Vec<u8>) -> Vec<u8> {
    debug_assert!(*left < *right, "the keys of a leaf are strictly sorted");
    right.truncate(shared_bytes(left, &right) + 1);
    right
}
