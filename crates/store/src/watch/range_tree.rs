//! An interval tree of watched ranges. It finds the ranges that contain a key in O(log n) per range found.
//!
//! The tree is an AVL tree: entries are ordered by start, end and watcher, and the heights of a node's two subtrees
//! differ by at most one. Each node also stores `reach`, the greatest range end in its subtree, so a search can skip
//! subtrees whose ranges all end at or before the key.

use super::interests::Address;
use super::steps::step;
use crate::kv::range::KeyRange;
use bytes::Bytes;
use std::cmp::Ordering;
use std::mem;

/// The exclusive end of a range. `Open` sorts after every key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Open,
}

impl End {
    fn is_above(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < &end[..],
            Self::Open => true,
        }
    }
}

/// A watcher with its range.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    start: Bytes,
    end: End,
    address: Address,
}

impl Entry {
    fn new(range: &KeyRange, address: Address) -> Self {
        Self { start: range.start.clone(), end: range.exclusive_end().map_or(End::Open, End::Before), address }
    }
}

struct Node {
    entry: Entry,
    /// The greatest range end in this node's subtree, including the node itself.
    reach: End,
    height: u8,
    sides: [Link; 2],
}

type Link = Option<Box<Node>>;

/// Indexes into [`Node::sides`].
const LEFT: usize = 0;
const RIGHT: usize = 1;

/// A set of watchers with their ranges.
#[derive(Default)]
pub(super) struct RangeTree {
    root: Link,
}

impl RangeTree {
    pub(super) fn is_empty(&self) -> bool {
        self.root.is_none()
    }

    pub(super) fn insert(&mut self, range: &KeyRange, address: Address) {
        insert(&mut self.root, Entry::new(range, address));
    }

    pub(super) fn remove(&mut self, range: &KeyRange, address: Address) {
        remove(&mut self.root, &Entry::new(range, address));
    }

    /// Removes and returns the first watcher in the tree's order.
    pub(super) fn pop_first(&mut self) -> Option<Address> {
        self.root.is_some().then(|| pop_first(&mut self.root).address)
    }

    /// Calls `each` with every watcher whose range holds the key.
    pub(super) fn visit(&self, key: &[u8], each: &mut dyn FnMut(Address)) {
        visit(&self.root, key, each);
    }

    /// Calls `each` with every watcher.
    pub(super) fn visit_all(&self, each: &mut dyn FnMut(Address)) {
        visit_all(&self.root, each);
    }

    /// Panics unless every invariant holds. Returns the number of watchers.
    #[cfg(test)]
    pub(super) fn check(&self) -> usize {
        check(&self.root).entries
    }
}

fn height(link: &Link) -> u8 {
    link.as_ref().map_or(0, |node| node.height)
}

impl Node {
    /// Recomputes the node's `height` and `reach` from its children.
    fn update_summary(&mut self) {
        self.height = 1 + height(&self.sides[LEFT]).max(height(&self.sides[RIGHT]));
        let below = self.sides.iter().flatten().map(|node| &node.reach).max();
        self.reach = below.map_or(&self.entry.end, |below| below.max(&self.entry.end)).clone();
    }
}

/// Rotates a subtree so that the child on `side` takes the place of `node`.
fn rotate_up(node: &mut Box<Node>, side: usize) {
    let mut child = node.sides[side].take().expect("only a higher side is rotated");
    node.sides[side] = child.sides[1 - side].take();
    node.update_summary();
    mem::swap(node, &mut child);
    node.sides[1 - side] = Some(child);
    node.update_summary();
}

/// Restores the invariants of a node after the height of one of its subtrees changed by at most one.
fn balance(node: &mut Box<Node>) {
    let [left, right] = node.sides.each_ref().map(height);
    if left.abs_diff(right) <= 1 {
        return node.update_summary();
    }

    // Rotate the higher child up. If that child's inner subtree is higher than its outer one, first rotate the inner
    // subtree up (a double rotation).
    let (higher, lower) = if left > right { (LEFT, RIGHT) } else { (RIGHT, LEFT) };
    let child = node.sides[higher].as_mut().expect("the higher side");
    if height(&child.sides[lower]) > height(&child.sides[higher]) {
        rotate_up(child, lower);
    }
    rotate_up(node, higher);
}

fn insert(link: &mut Link, entry: Entry) {
    let Some(node) = link else {
        let reach = entry.end.clone();
        *link = Some(Box::new(Node { entry, reach, height: 1, sides: [None, None] }));
        return;
    };
    step();
    match entry.cmp(&node.entry) {
        Ordering::Less => insert(&mut node.sides[LEFT], entry),
        Ordering::Greater => insert(&mut node.sides[RIGHT], entry),
        Ordering::Equal => return,
    }
    balance(node);
}

fn remove(link: &mut Link, entry: &Entry) {
    let Some(node) = link else { return };
    step();
    match entry.cmp(&node.entry) {
        Ordering::Less => remove(&mut node.sides[LEFT], entry),
        Ordering::Greater => remove(&mut node.sides[RIGHT], entry),
        Ordering::Equal if node.sides[RIGHT].is_none() => {
            *link = node.sides[LEFT].take();
            return;
        }
        Ordering::Equal => node.entry = pop_first(&mut node.sides[RIGHT]),
    }
    balance(node);
}

/// Removes and returns the first entry of a subtree, which must not be empty.
fn pop_first(link: &mut Link) -> Entry {
    step();
    let node = link.as_mut().expect("the caller looked");
    if node.sides[LEFT].is_some() {
        let first = pop_first(&mut node.sides[LEFT]);
        balance(node);
        return first;
    }
    let right = node.sides[RIGHT].take();
    let first = mem::replace(link, right).expect("looked at above");
    first.entry
}

fn visit(link: &Link, key: &[u8], each: &mut dyn FnMut(Address)) {
    let Some(node) = link.as_ref().filter(|node| node.reach.is_above(key)) else { return };
    step();
    visit(&node.sides[LEFT], key, each);
    if node.entry.start <= key {
        if node.entry.end.is_above(key) {
            each(node.entry.address);
        }
        visit(&node.sides[RIGHT], key, each);
    }
}

fn visit_all(link: &Link, each: &mut dyn FnMut(Address)) {
    if let Some(node) = link {
        visit_all(&node.sides[LEFT], each);
        each(node.entry.address);
        visit_all(&node.sides[RIGHT], each);
    }
}

/// The properties of a subtree, recomputed by `check` so that it can verify the tree's cached values.
#[cfg(test)]
#[derive(Default)]
struct Checked {
    height: u8,
    reach: Option<End>,
    entries: usize,
}

/// Panics unless the invariants hold in a subtree.
#[cfg(test)]
fn check(link: &Link) -> Checked {
    let Some(node) = link else { return Checked::default() };
    let (left, right) = (check(&node.sides[LEFT]), check(&node.sides[RIGHT]));
    assert!(left.height.abs_diff(right.height) <= 1, "balance");
    assert_eq!(node.height, 1 + left.height.max(right.height), "height");
    assert!(node.sides[LEFT].as_ref().is_none_or(|left| left.entry < node.entry), "order");
    assert!(node.sides[RIGHT].as_ref().is_none_or(|right| right.entry > node.entry), "order");
    let reach = [left.reach, right.reach, Some(node.entry.end.clone())].into_iter().flatten().max();
    assert_eq!(Some(&node.reach), reach.as_ref(), "reach");
    Checked { height: node.height, reach, entries: left.entries + right.entries + 1 }
}
