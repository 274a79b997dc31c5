//! Key ranges, which requests describe with the fields `key` and `range_end`.

use bytes::Bytes;

/// Returns the `range_end` that selects all keys with this prefix. It is the first key after those keys, or a zero byte
/// (an open end) if no such key exists.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            return end;
        }
    }
    vec![0]
}

/// The upper bound of a key range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeEnd {
    /// The range holds only its start key.
    Single,
    /// The range holds every key from its start on. etcd encodes this as a `range_end` of one zero byte.
    Open,
    /// The range ends just before this key. It is empty if this key is not greater than the start.
    Before(Bytes),
}

/// One key, or the keys of `[start, end)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The first key.
    pub start: Bytes,
    /// The upper bound.
    pub end: RangeEnd,
}

impl KeyRange {
    /// Builds a range from the fields of a request. An empty `range_end` selects only `key`, and a single zero byte
    /// selects all keys from `key` on.
    pub fn new(key: Bytes, range_end: Bytes) -> Self {
        let end = match &range_end[..] {
            [] => RangeEnd::Single,
            [0] => RangeEnd::Open,
            _ => RangeEnd::Before(range_end),
        };
        Self { start: key, end }
    }

    /// Returns the range of all keys.
    pub fn all() -> Self {
        Self { start: Bytes::new(), end: RangeEnd::Open }
    }

    /// Returns the range of all keys with a prefix.
    pub fn of_prefix(prefix: &[u8]) -> Self {
        Self::new(Bytes::copy_from_slice(prefix), prefix_end(prefix).into())
    }

    /// Returns the part of this range whose keys have a prefix. It may be empty.
    pub fn within_prefix(&self, prefix: &[u8]) -> Self {
        let other = Self::of_prefix(prefix);
        let end = [self.exclusive_end(), other.exclusive_end()].into_iter().flatten().min();
        Self { start: other.start.max(self.start.clone()), end: end.map_or(RangeEnd::Open, RangeEnd::Before) }
    }

    /// Returns whether a key lies in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => key == self.start,
            RangeEnd::Open => key >= &self.start[..],
            RangeEnd::Before(end) => key >= &self.start[..] && key < &end[..],
        }
    }

    /// Returns the exclusive upper bound of the range, or `None` if the range has an open end.
    pub(crate) fn exclusive_end(&self) -> Option<Bytes> {
        match &self.end {
            RangeEnd::Single => Some([&self.start[..], &[0]].concat().into()),
            RangeEnd::Open => None,
            RangeEnd::Before(end) => Some(end.clone()),
        }
    }

    /// Returns whether the range cannot hold any key.
    pub fn is_empty(&self) -> bool {
        matches!(&self.end, RangeEnd::Before(end) if *end <= self.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_end_after_their_last_key() {
        assert_eq!(prefix_end(b"ab"), b"ac");
        assert_eq!(prefix_end(b"a\xff\xff"), b"b");
        assert_eq!(prefix_end(b"\xff\xff"), b"\0");
    }
}
