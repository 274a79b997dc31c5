//! Watched ranges in a balanced tree that finds the ranges around a key in O(log n) for each of them.
//!
//! Owns the tree's order and balance. Invariants: entries are ordered by start, end and watcher; the heights of a node's two
//! sides differ by one at the most; `reach` is the greatest end of a node and all below it.

use super::interests::Address;
use super::steps::step;
use crate::range::KeyRange;
use bytes::Bytes;
use std::cmp::Ordering;
use std::mem;

/// Where a range ends, in order.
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
        Self { start: range.start.clone(), end: range.first_behind().map_or(End::Open, End::Before), address }
    }
}

struct Node {
    entry: Entry,
    reach: End,
    height: u8,
    sides: [Link; 2],
}

type Link = Option<Box<Node>>;

/// The places in [`Node::sides`].
const LEFT: usize = 0;
const RIGHT: usize = 1;

/// Ranges and who watches them.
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

    /// Takes the first watcher out.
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

    /// Panics unless every invariant holds; answers how many watchers there are.
    #[cfg(test)]
    pub(super) fn check(&self) -> usize {
        check(&self.root).2
    }
}

fn height(link: &Link) -> u8 {
    link.as_ref().map_or(0, |node| node.height)
}

impl Node {
    /// Restores what a node says about all below it.
    fn measure(&mut self) {
        self.height = 1 + height(&self.sides[LEFT]).max(height(&self.sides[RIGHT]));
        let below = self.sides.iter().flatten().map(|node| &node.reach).max();
        self.reach = below.map_or(&self.entry.end, |below| below.max(&self.entry.end)).clone();
    }
}

/// Has the node on one side take the place of its parent.
fn lift(node: &mut Box<Node>, side: usize) {
    let mut child = node.sides[side].take().expect("only a higher side is rotated");
    node.sides[side] = child.sides[1 - side].take();
    node.measure();
    mem::swap(node, &mut child);
    node.sides[1 - side] = Some(child);
    node.measure();
}

/// Restores the invariants of a node one of whose sides changed its height by one at the most.
fn balance(node: &mut Box<Node>) {
    let [left, right] = node.sides.each_ref().map(height);
    if left.abs_diff(right) <= 1 {
        return node.measure();
    }
    let (higher, lower) = if left > right { (LEFT, RIGHT) } else { (RIGHT, LEFT) };
    let child = node.sides[higher].as_mut().expect("the higher side");
    if height(&child.sides[lower]) > height(&child.sides[higher]) {
        lift(child, lower);
    }
    lift(node, higher);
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

/// Takes the first entry out of a tree that has one.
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

/// Height, reach and number of entries.
#[cfg(test)]
fn check(link: &Link) -> (u8, Option<End>, usize) {
    let Some(node) = link else { return (0, None, 0) };
    let (left, right) = (check(&node.sides[LEFT]), check(&node.sides[RIGHT]));
    assert!(left.0.abs_diff(right.0) <= 1, "balance");
    assert_eq!(node.height, 1 + left.0.max(right.0), "height");
    assert!(node.sides[LEFT].as_ref().is_none_or(|left| left.entry < node.entry), "order");
    assert!(node.sides[RIGHT].as_ref().is_none_or(|right| right.entry > node.entry), "order");
    let reach = [left.1, right.1, Some(node.entry.end.clone())].into_iter().flatten().max();
    assert_eq!(Some(&node.reach), reach.as_ref(), "reach");
    (node.height, reach, left.2 + right.2 + 1)
}
