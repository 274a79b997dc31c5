//! A sorted list of keys in a single buffer. It needs no allocation per key, and a search touches few cache lines.
//!
//! Neighbouring keys mostly begin alike, so the buffer holds their common prefix once, and then the rest of each key.
//! The keys are strictly increasing. The list has no size limit of its own, because a tree node splits before its list
//! grows long.

use crate::kv::encode::put_varint;
use crate::storage::revlog::Reader;
use std::cmp::Ordering;
use std::iter;
use std::ops::{ControlFlow, Range};

/// Reserves room for `additional` elements, growing the list in small steps. Tree nodes live long and are mostly full.
/// If their lists doubled in capacity as usual, up to half of that memory would stay unused.
pub(super) fn reserve_gradually<T>(list: &mut Vec<T>, additional: usize) {
    if list.capacity() - list.len() < additional {
        list.reserve_exact(additional.max(list.len() / 8).max(2));
    }
}

/// Returns the length of the prefix that two keys have in common.
pub(super) fn shared_bytes(left: &[u8], right: &[u8]) -> usize {
    iter::zip(left, right).take_while(|(left, right)| left == right).count()
}

/// Sorted keys.
#[derive(Default)]
pub(super) struct KeyList {
    /// The prefix, followed by the suffix of each key.
    bytes: Vec<u8>,
    /// The offset at which each suffix ends.
    ends: Vec<u32>,
    prefix_bytes: usize,
}

impl KeyList {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the total length of all keys, counting the common prefix once per key. This is the space that the keys
    /// need in the worst case, when an inserted key leaves them without a common prefix.
    pub(super) fn byte_length(&self) -> usize {
        self.bytes.len() - self.prefix_bytes + self.len() * self.prefix_bytes
    }

    fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_bytes]
    }

    fn start(&self, position: usize) -> usize {
        if position == 0 { self.prefix_bytes } else { self.ends[position - 1] as usize }
    }

    fn suffix(&self, position: usize) -> &[u8] {
        &self.bytes[self.start(position)..self.ends[position] as usize]
    }

    /// Returns a copy of one key.
    pub(super) fn get(&self, position: usize) -> Vec<u8> {
        [self.prefix(), self.suffix(position)].concat()
    }

    /// Calls `visit` with each position in the range and its key, until `visit` breaks.
    pub(super) fn each(
        &self,
        positions: Range<usize>,
        mut visit: impl FnMut(usize, &[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut key = self.prefix().to_vec();
        for position in positions {
            key.truncate(self.prefix_bytes);
            key.extend_from_slice(self.suffix(position));
            visit(position, &key)?;
        }
        ControlFlow::Continue(())
    }

    /// Returns `Ok` with the position of a key, or `Err` with the position at which it would be inserted.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let Some(suffix) = key.strip_prefix(self.prefix()) else {
            return Err(if key < self.prefix() { 0 } else { self.len() });
        };

        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.suffix(middle).cmp(suffix) {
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
        if self.ends.is_empty() {
            (self.bytes, self.prefix_bytes) = (key.to_vec(), key.len());
        } else if !key.starts_with(self.prefix()) {
            *self = self.with_prefix(&key[..shared_bytes(key, self.prefix())], 0..self.len());
        }

        let suffix = &key[self.prefix_bytes..];
        let (start, old_length) = (self.start(position), self.bytes.len());
        reserve_gradually(&mut self.bytes, suffix.len());
        self.bytes.resize(old_length + suffix.len(), 0);
        self.bytes.copy_within(start..old_length, start + suffix.len());
        self.bytes[start..start + suffix.len()].copy_from_slice(suffix);

        reserve_gradually(&mut self.ends, 1);
        let length = u32::try_from(suffix.len()).expect("a key is shorter than 4 GiB");
        self.ends.insert(position, start as u32);
        for end in &mut self.ends[position..] {
            *end += length;
        }
    }

    pub(super) fn remove(&mut self, position: usize) {
        *self = self.copy_kept(|kept| kept != position);
    }

    /// Returns a copy of the keys at the positions for which `keep` returns true, with the longest prefix that they
    /// share and without spare capacity.
    pub(super) fn copy_kept(&self, keep: impl Fn(usize) -> bool) -> Self {
        let kept = (0..self.len()).filter(|&position| keep(position));
        let (Some(first), Some(last)) = (kept.clone().next(), kept.clone().next_back()) else { return Self::default() };

        // The keys are sorted, so the common prefix of the first and the last key is common to all of them.
        let shared = self.prefix_bytes + shared_bytes(self.suffix(first), self.suffix(last));
        self.with_prefix(&self.get(first)[..shared], kept)
    }

    /// Returns a copy of the keys at `positions`, which must all begin with `prefix`.
    fn with_prefix(&self, prefix: &[u8], positions: impl Iterator<Item = usize> + Clone) -> Self {
        // If the new prefix is shorter than the old one, the rest of the old prefix (`given`) moves to the start of
        // each suffix. If the new prefix is longer, each suffix loses its first `taken` bytes.
        let given = self.prefix().get(prefix.len()..).unwrap_or_default();
        let taken = prefix.len().saturating_sub(self.prefix_bytes);
        let suffix_bytes: usize =
            positions.clone().map(|position| given.len() + self.suffix(position).len() - taken).sum();

        let mut bytes = Vec::with_capacity(prefix.len() + suffix_bytes);
        let mut ends = Vec::with_capacity(positions.clone().count());
        bytes.extend_from_slice(prefix);
        for position in positions {
            bytes.extend_from_slice(given);
            bytes.extend_from_slice(&self.suffix(position)[taken..]);
            ends.push(bytes.len() as u32);
        }
        Self { bytes, ends, prefix_bytes: prefix.len() }
    }

    /// Returns the heap memory of the list, in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        self.bytes.capacity() + self.ends.capacity() * size_of::<u32>()
    }

    /// Removes the keys from `position` on and returns them as a new list.
    pub(super) fn split_off(&mut self, position: usize) -> Self {
        let right = self.copy_kept(|kept| kept >= position);
        *self = self.copy_kept(|kept| kept < position);
        right
    }

    /// Appends the keys of `other`, which must all be greater than the keys of this list.
    pub(super) fn append(&mut self, other: &Self) {
        let _ = other.each(0..other.len(), |_, key| {
            self.insert(self.len(), key);
            ControlFlow::Continue(())
        });
    }

    /// Appends the list to `out` in this order: the number of keys, the length of the prefix, the length of each
    /// suffix, the prefix, and the suffixes.
    pub(super) fn export(&self, out: &mut Vec<u8>) {
        put_varint(out, self.len() as u64);
        put_varint(out, self.prefix_bytes as u64);
        (0..self.len()).for_each(|position| put_varint(out, self.suffix(position).len() as u64));
        out.extend_from_slice(&self.bytes);
    }

    /// Reads what [`Self::export`] wrote. Returns `None` if the bytes are malformed, if the keys are not sorted, or if
    /// their number is outside `1..=keys_max`.
    pub(super) fn import(reader: &mut Reader<'_>, keys_max: usize) -> Option<Self> {
        let count = usize::try_from(reader.varint()?).ok().filter(|count| (1..=keys_max).contains(count))?;
        let mut end = u32::try_from(reader.varint()?).ok()?;
        let mut list = Self { bytes: Vec::new(), ends: Vec::with_capacity(count), prefix_bytes: end as usize };
        for _ in 0..count {
            end = end.checked_add(u32::try_from(reader.varint()?).ok()?)?;
            list.ends.push(end);
        }

        list.bytes = reader.take(end as usize)?.to_vec();
        (1..count).all(|position| list.suffix(position - 1) < list.suffix(position)).then_some(list)
    }
}
