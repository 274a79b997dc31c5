//! Finds the heaviest names in a stream of calls with bounded memory, by the Space-Saving algorithm.
//!
//! A full table keeps the names that are heaviest by calls, by bytes or by work, and evicts the rest. A name that enters later is ranked
//! as if it had been the heaviest evicted one. So a new heavy name is not evicted by old names before it can outgrow them.
//! The counts that a table reports are only those that it has seen, so they are never too high.

use foldhash::HashMap;
use quorate_proto::quoratepb::{Counts, Ranked};
use std::cmp::Reverse;

/// A longer name is cut.
pub(super) const NAME_BYTES_MAX: usize = 160;
/// The most names in a table. A hash table with 512 slots holds them without growing.
const NAMES_MAX: usize = 448;
/// The number of names that a full table keeps for each measure.
const KEPT: usize = 64;

/// Calls, bytes and work.
type Measures = [u64; 3];

fn measures(counts: &Counts) -> Measures {
    [counts.calls, counts.bytes_in + counts.bytes_out, counts.work]
}

/// Adds `part` to `sum`.
pub(crate) fn add(sum: &mut Counts, part: &Counts) {
    sum.calls += part.calls;
    sum.bytes_in += part.bytes_in;
    sum.bytes_out += part.bytes_out;
    sum.work += part.work;
}

struct Entry {
    counts: Counts,
    /// The most that the name can have had before it entered the table.
    credit: Measures,
}

impl Entry {
    fn score(&self, measure: usize) -> u64 {
        self.credit[measure] + measures(&self.counts)[measure]
    }
}

/// A table of names with their counts.
#[derive(Default)]
pub(super) struct Table {
    /// A fast hash is enough: the table is so small that names which collide cost little.
    entries: HashMap<Box<[u8]>, Entry>,
    /// The highest scores of all evicted names.
    evicted: Measures,
    /// The most calls of one name that the tables which were merged into this one had missed.
    inherited: u64,
}

impl Table {
    pub(super) fn add(&mut self, name: &[u8], counts: &Counts) {
        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        if let Some(entry) = self.entries.get_mut(name) {
            return add(&mut entry.counts, counts);
        }

        if self.entries.len() >= NAMES_MAX {
            self.keep_heaviest(KEPT);
        }
        self.entries.insert(name.into(), Entry { counts: *counts, credit: self.evicted });
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.inherited += other.calls_missed();
        for (name, entry) in &other.entries {
            self.add(name, &entry.counts);
        }
    }

    /// Keeps `count` names for each measure, and frees the memory of the others.
    pub(super) fn shrink(&mut self, count: usize) {
        self.keep_heaviest(count);
        self.entries.shrink_to_fit();
    }

    /// Returns the most calls of any one name that the table lacks.
    pub(super) fn calls_missed(&self) -> u64 {
        self.evicted[0] + self.inherited
    }

    /// Returns all names, those with the most calls first.
    pub(super) fn into_ranked(self) -> Vec<Ranked> {
        let mut entries: Vec<_> = self.entries.into_iter().collect();
        entries.sort_by_key(|(_, entry)| Reverse(entry.counts.calls));
        entries.into_iter().map(|(name, entry)| Ranked { name: name.into(), counts: Some(entry.counts) }).collect()
    }

    fn keep_heaviest(&mut self, count: usize) {
        if self.entries.len() <= count {
            return;
        }

        let mut entries: Vec<_> = self.entries.drain().map(|(name, entry)| (name, entry, false)).collect();
        for measure in 0..self.evicted.len() {
            let (heaviest, ..) =
                entries.select_nth_unstable_by_key(count, |(_, entry, _)| Reverse(entry.score(measure)));
            heaviest.iter_mut().for_each(|(.., is_kept)| *is_kept = true);
        }

        for (name, entry, is_kept) in entries {
            if is_kept {
                self.entries.insert(name, entry);
            } else {
                self.evicted = [0, 1, 2].map(|measure| self.evicted[measure].max(entry.score(measure)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALL: Counts = Counts { calls: 1, bytes_in: 10, bytes_out: 10, work: 1 };

    fn counts_of(ranked: &[Ranked], name: &str) -> Counts {
        ranked.iter().find(|entry| entry.name == name).and_then(|entry| entry.counts).unwrap_or_default()
    }

    #[test]
    fn a_late_flood_and_a_rare_large_call_stand_out_among_many_names() {
        let mut table = Table::default();
        for old in 0..1_000_u32 {
            table.add(&old.to_be_bytes(), &Counts { calls: 100, ..CALL });
        }
        table.add(b"large", &Counts { bytes_out: 1 << 30, ..CALL });
        for number in 0..200_000_u64 {
            table.add(&number.to_be_bytes(), &CALL);
            if number % 20 == 0 {
                table.add(b"flood", &CALL);
            }
            assert!(table.entries.len() <= NAMES_MAX);
        }

        let (missed, ranked) = (table.calls_missed(), table.into_ranked());
        assert_eq!(ranked[0].name, "flood");
        assert!((10_000 - missed..=10_000).contains(&counts_of(&ranked, "flood").calls) && missed < 2_000, "{missed}");
        assert_eq!(counts_of(&ranked, "large").bytes_out, 1 << 30);
    }

    #[test]
    fn few_names_are_counted_exactly_across_tables() {
        let (mut sum, mut part) = (Table::default(), Table::default());
        part.add(b"a", &CALL);
        part.add(&[b'b'; 10_000], &CALL);
        (0..3).for_each(|_| sum.merge(&part));

        assert_eq!(sum.calls_missed(), 0);
        let ranked = sum.into_ranked();
        assert_eq!((counts_of(&ranked, "a").calls, counts_of(&ranked, &"b".repeat(NAME_BYTES_MAX)).calls), (3, 3));
    }
}
