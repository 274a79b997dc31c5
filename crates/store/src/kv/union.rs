//! A union of key ranges, such as the keys that a transaction deletes or that a user may read or write.
//!
//! The union is a sorted map of spans that are not empty and neither overlap nor touch. So a lookup costs one search,
//! however many ranges were added. Adding a range costs one search for each span that it is merged with.

use crate::kv::range::KeyRange;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

/// The set of keys that lie in any of the added ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyUnion {
    /// Maps the first key of each span to its exclusive end, which is `None` for an open end.
    spans: BTreeMap<Bytes, Option<Bytes>>,
}

/// Returns whether a span with this exclusive end would overlap or touch a later span that starts at `key`.
fn reaches(end: Option<&Bytes>, key: &Bytes) -> bool {
    end.is_none_or(|end| end >= key)
}

impl FromIterator<KeyRange> for KeyUnion {
    fn from_iter<I: IntoIterator<Item = KeyRange>>(ranges: I) -> Self {
        let mut union = Self::default();
        ranges.into_iter().for_each(|range| union.add(range));
        union
    }
}

impl KeyUnion {
    /// Adds the keys of a range.
    pub fn add(&mut self, range: KeyRange) {
        let end = range.exclusive_end();
        self.add_span(range.start, end);
    }

    fn add_span(&mut self, mut start: Bytes, mut end: Option<Bytes>) {
        if end.as_ref().is_some_and(|end| *end <= start) {
            return;
        }

        // Extend the new span to the left if the preceding span overlaps or touches it.
        let before = self.spans.range::<Bytes, _>(..&start).next_back();
        if let Some((first, _)) = before.filter(|(_, last)| reaches(last.as_ref(), &start)) {
            start = first.clone();
        }

        // Merge all spans that start inside the new span or at its end.
        while let Some((first, _)) = self.spans.range::<Bytes, _>(&start..).next()
            && reaches(end.as_ref(), first)
        {
            let first = first.clone();
            let last = self.spans.remove(&first).expect("it was found");
            end = end.zip(last).map(|(end, last)| end.max(last));
        }
        self.spans.insert(start, end);
    }

    /// Adds the keys of another union.
    pub fn join(&mut self, mut other: Self) {
        // Insert the smaller union into the larger one.
        if other.spans.len() > self.spans.len() {
            std::mem::swap(self, &mut other);
        }
        for (start, end) in other.spans {
            self.add_span(start, end);
        }
    }

    /// Returns the end of the span that contains `key`, or `None` if no span contains it.
    fn end_around(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let (_, end) = self.spans.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        end.as_ref().is_none_or(|end| *key < end[..]).then_some(end)
    }

    /// Returns whether the union contains a key.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.end_around(key).is_some()
    }

    /// Returns whether the union covers the range that a request's `key` and `range_end` describe. As in etcd, an empty
    /// range (whose end is not above its start) is treated as the single key `key`.
    pub(crate) fn covers(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.end_around(key).is_some_and(|last| match range_end {
            [] => true,
            [0] => last.is_none(),
            end => *end <= *key || last.as_ref().is_none_or(|last| *end <= last[..]),
        })
    }

    /// Returns whether the union contains every key of another one.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        other.spans.iter().all(|(start, end)| {
            let reaches_end =
                |last: &Option<Bytes>| end.as_ref().map_or(last.is_none(), |end| reaches(last.as_ref(), end));
            self.end_around(start).is_some_and(reaches_end)
        })
    }

    /// Returns the number of separate spans, which decides the size of the union.
    pub(crate) fn span_count(&self) -> usize {
        self.spans.len()
    }

    /// Returns whether the union contains all of these keys. The cost grows with the number of spans that contain them,
    /// not with the number of keys.
    pub(crate) fn covers_all(&self, keys: &BTreeSet<Bytes>) -> bool {
        let mut next = keys.first();
        while let Some(key) = next {
            let Some(end) = self.end_around(key) else { return false };
            next = end.as_ref().and_then(|end| keys.range::<Bytes, _>(end..).next());
        }
        true
    }

    /// Returns whether the union contains any of these keys. Costs one search per key or one per span, whichever is
    /// fewer.
    pub fn contains_any(&self, keys: &BTreeSet<&[u8]>) -> bool {
        if keys.len() <= self.spans.len() {
            return keys.iter().any(|key| self.contains(key));
        }
        self.spans.iter().any(|(start, end)| {
            let end = end.as_ref().map_or(Unbounded, |end| Excluded(&end[..]));
            keys.range::<[u8], _>((Included(&start[..]), end)).next().is_some()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_testing::SeededRandom;

    fn text(random: &mut SeededRandom) -> Bytes {
        (0..=random.below(2)).map(|_| b'a' + random.below(5) as u8).collect()
    }

    #[test]
    fn holds_what_any_of_its_ranges_holds() {
        for seed in 0..300 {
            let random = &mut SeededRandom::new(seed);
            let (mut unions, mut ranges) = ([KeyUnion::default(), KeyUnion::default()], Vec::new());
            for _ in 0..random.below(8) {
                let range_end = match random.below(9) {
                    0..4 => Bytes::new(),
                    4 => Bytes::from_static(&[0]),
                    _ => text(random),
                };
                let range = KeyRange::new(text(random), range_end);
                unions[random.below(2) as usize].add(range.clone());
                ranges.push(range);
            }
            let [mut union, other] = unions;
            union.join(other);

            let mut asked = BTreeSet::new();
            for _ in 0..20 {
                let key = text(random);
                let expected = ranges.iter().any(|range| range.contains(&key));
                assert_eq!(union.contains(&key), expected, "seed {seed}: {key:?} in {ranges:?}");
                if !expected {
                    asked.insert(key);
                }
            }

            let mut keys: BTreeSet<&[u8]> = asked.iter().map(|key| &key[..]).collect();
            assert!(!union.contains_any(&keys), "seed {seed}");
            if let Some(range) = ranges.iter().find(|range| !range.is_empty()) {
                keys.insert(&range.start);
                assert!(union.contains_any(&keys), "seed {seed}");
            }
        }
    }

    #[test]
    fn includes_another_union_if_adding_that_changes_nothing() {
        for seed in 0..1_000 {
            let random = &mut SeededRandom::new(seed);
            let [union, other] = [4, 2].map(|count| {
                let end =
                    |random: &mut SeededRandom| if random.one_in(5) { Bytes::from_static(&[0]) } else { text(random) };
                KeyUnion::from_iter((0..count).map(|_| KeyRange::new(text(random), end(random))))
            });
            let mut both = union.clone();
            both.join(other.clone());
            assert_eq!(union.includes(&other), both == union, "seed {seed}");
        }
    }

    #[test]
    fn ranges_that_meet_become_one_span() {
        let mut union = KeyUnion::default();
        for (key, end) in [("a", "c"), ("e", "g"), ("c", "e"), ("b", "f"), ("x", "")] {
            union.add(KeyRange::new(key.into(), end.into()));
        }
        assert_eq!(union.spans.len(), 2, "{union:?}");
    }
}

#[cfg(test)]
mod model_tests;
