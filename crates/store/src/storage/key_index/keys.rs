//! A sorted list of keys in a single buffer. It needs no allocation per key, and a search touches few cache lines.
//!
//! The keys are strictly increasing. `ends` holds the offset at which each key ends, so its last element is the length
//! of the buffer. The list has no size limit of its own, because a tree node splits before its list grows long.

use std::cmp::Ordering;
use std::ops::Range;

/// Reserves room for `additional` elements, growing the list in small steps. Nodes live long and are mostly full, so
/// doubling the capacity would waste up to half of it.
pub(super) fn make_room<T>(list: &mut Vec<T>, additional: usize) {
    if list.capacity() - list.len() < additional {
        list.reserve_exact(additional.max(list.len() / 8).max(2));
    }
}

/// Sorted keys.
#[derive(Default)]
pub(super) struct KeyList {
    bytes: Vec<u8>,
    ends: Vec<u32>,
}

impl KeyList {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn byte_length(&self) -> usize {
        self.bytes.len()
    }

    fn start(&self, position: usize) -> usize {
        if position == 0 { 0 } else { self.ends[position - 1] as usize }
    }

    pub(super) fn get(&self, position: usize) -> &[u8] {
        &self.bytes[self.start(position)..self.ends[position] as usize]
    }

    /// Returns `Ok` with the position of a key, or `Err` with the position at which it would be inserted.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.get(middle).cmp(key) {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    /// Returns the number of keys below `key`.
    pub(super) fn below(&self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|position| position)
    }

    /// Returns the number of keys at or below `key`.
    pub(super) fn up_to(&self, key: &[u8]) -> usize {
        self.search(key).map_or_else(|position| position, |position| position + 1)
    }

    pub(super) fn insert(&mut self, position: usize, key: &[u8]) {
        let (start, old_length) = (self.start(position), self.bytes.len());
        make_room(&mut self.bytes, key.len());
        self.bytes.resize(old_length + key.len(), 0);
        self.bytes.copy_within(start..old_length, start + key.len());
        self.bytes[start..start + key.len()].copy_from_slice(key);

        make_room(&mut self.ends, 1);
        let length = u32::try_from(key.len()).expect("a key is shorter than 4 GiB");
        self.ends.insert(position, start as u32);
        for end in &mut self.ends[position..] {
            *end += length;
        }
    }

    pub(super) fn remove(&mut self, position: usize) {
        let range = self.start(position)..self.ends[position] as usize;
        let length = range.len() as u32;
        self.bytes.drain(range);
        self.ends.remove(position);
        for end in &mut self.ends[position..] {
            *end -= length;
        }
    }

    /// Returns a copy of the keys at the positions for which `keep` returns true, without spare capacity.
    pub(super) fn copy_kept(&self, keep: impl Fn(usize) -> bool) -> Self {
        let kept = || (0..self.len()).filter(|&position| keep(position));
        let mut bytes = Vec::with_capacity(kept().map(|position| self.get(position).len()).sum());
        let mut ends = Vec::with_capacity(kept().count());
        for position in kept() {
            bytes.extend_from_slice(self.get(position));
            ends.push(bytes.len() as u32);
        }
        Self { bytes, ends }
    }

    /// Returns the heap memory of the list, in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * size_of::<u32>()
    }

    /// Returns a copy of the keys at the positions in `range`, without spare capacity.
    fn copy(&self, range: Range<usize>) -> Self {
        let (start, end) = (self.start(range.start), self.start(range.end));
        Self {
            bytes: self.bytes[start..end].to_vec(),
            ends: self.ends[range].iter().map(|&key_end| key_end - start as u32).collect(),
        }
    }

    /// Removes the keys from `position` on and returns them as a new list.
    pub(super) fn split_off(&mut self, position: usize) -> Self {
        let right = self.copy(position..self.len());
        self.bytes.truncate(self.start(position));
        self.ends.truncate(position);
        self.shrink();
        right
    }

    /// Appends the keys of `other`, which must all be greater than the keys of this list.
    pub(super) fn append(&mut self, other: &Self) {
        let base = self.bytes.len() as u32;
        self.bytes.reserve_exact(other.bytes.len());
        self.bytes.extend_from_slice(&other.bytes);
        self.ends.reserve_exact(other.ends.len());
        self.ends.extend(other.ends.iter().map(|end| base + end));
    }

    fn shrink(&mut self) {
        self.bytes.shrink_to_fit();
        self.ends.shrink_to_fit();
    }
}
