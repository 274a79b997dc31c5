//! A list of versions in about a third of the memory that a `Vec<Version>` would take.
//!
//! Each version is a row of numbers, and each column has as many bytes as its largest number needs. So a column of
//! zeros, such as the lease of most keys, takes no space. All rows are equally long, which allows access by position
//! and binary search. If a new number does not fit its column, the column is widened in all rows. This happens at most
//! eight times per column.

use super::keys::reserve_gradually;
use super::version::Version;
use crate::kv::encode::put_varint;
use crate::storage::revlog::{Location, Reader};
use std::iter;
use std::ops::Range;

const COLUMNS: usize = 9;
/// The column of [`Version::lease`].
const LEASE: usize = 4;
/// A buffer for one row, with room for eight bytes per column. Even a row of narrow columns needs the extra room,
/// because each number is read and written as a whole `u64`, which can reach past the end of the row.
type PaddedRow = [u8; 8 * COLUMNS];

/// Versions in rows of equal length.
#[derive(Default)]
pub(super) struct VersionTable {
    bytes: Vec<u8>,
    rows: u32,
    /// The width of each column in bytes, from 0 to 8.
    widths: [u8; COLUMNS],
    /// The sum of `widths`.
    row_bytes: u8,
}

impl VersionTable {
    fn with_widths(widths: [u8; COLUMNS]) -> Self {
        Self { bytes: Vec::new(), rows: 0, widths, row_bytes: widths.iter().sum() }
    }

    pub(super) fn len(&self) -> usize {
        self.rows as usize
    }

    /// Returns true if any row has a lease. It may also return true after the last such row is gone, because the lease
    /// column keeps its width.
    pub(super) fn may_have_leases(&self) -> bool {
        self.widths[LEASE] > 0
    }

    /// Returns the range of `bytes` that holds `rows`.
    fn place(&self, rows: Range<usize>) -> Range<usize> {
        rows.start * usize::from(self.row_bytes)..rows.end * usize::from(self.row_bytes)
    }

    pub(super) fn get(&self, row: usize) -> Version {
        let mut padded: PaddedRow = [0; _];
        padded[..self.row_bytes.into()].copy_from_slice(&self.bytes[self.place(row..row + 1)]);

        let mut offset = 0;
        version_of(self.widths.map(|width| {
            let word = u64::from_le_bytes(*padded[offset..].first_chunk().expect("the row is padded"));
            offset += usize::from(width);
            word & u64::MAX.checked_shr(64 - 8 * u32::from(width)).unwrap_or(0)
        }))
    }

    pub(super) fn set(&mut self, row: usize, version: Version) {
        let padded = self.encode_row(version);
        let place = self.place(row..row + 1);
        self.bytes[place].copy_from_slice(&padded[..self.row_bytes.into()]);
    }

    pub(super) fn insert(&mut self, row: usize, version: Version) {
        let padded = self.encode_row(version);
        let (place, old_length) = (self.place(row..row + 1), self.bytes.len());
        reserve_gradually(&mut self.bytes, place.len());

        self.bytes.resize(old_length + place.len(), 0);
        self.bytes.copy_within(place.start..old_length, place.end);
        self.bytes[place].copy_from_slice(&padded[..self.row_bytes.into()]);
        self.rows += 1;
    }

    pub(super) fn push(&mut self, version: Version) {
        self.insert(self.len(), version);
    }

    /// Encodes a version as a row. If one of its numbers does not fit its column, that column is first widened in all
    /// rows.
    fn encode_row(&mut self, version: Version) -> PaddedRow {
        let numbers = numbers_of(version);
        let widths = std::array::from_fn(|column| self.widths[column].max(width_of(numbers[column])));
        if widths != self.widths {
            let mut wider = Self::with_widths(widths);
            wider.reserve(self.len());
            wider.append(self);
            *self = wider;
        }

        let (mut padded, mut offset): (PaddedRow, usize) = ([0; _], 0);
        for (number, width) in iter::zip(numbers, widths) {
            padded[offset..offset + 8].copy_from_slice(&number.to_le_bytes());
            offset += usize::from(width);
        }
        padded
    }

    /// Reserves room for `rows` more rows, assuming that no column is widened.
    pub(super) fn reserve(&mut self, rows: usize) {
        self.bytes.reserve_exact(self.place(0..rows).len());
    }

    /// Appends all rows of another table.
    pub(super) fn append(&mut self, other: &Self) {
        if self.widths == other.widths {
            self.bytes.reserve_exact(other.bytes.len());
            self.bytes.extend_from_slice(&other.bytes);
            self.rows += other.rows;
        } else {
            (0..other.len()).for_each(|row| self.push(other.get(row)));
        }
    }

    /// Returns a copy of some rows, without spare capacity.
    pub(super) fn copy(&self, rows: Range<usize>) -> Self {
        Self { rows: rows.len() as u32, bytes: self.bytes[self.place(rows)].to_vec(), ..*self }
    }

    /// Returns a copy of the rows for which `keep` returns true, without spare capacity.
    pub(super) fn copy_kept(&self, keep: impl Fn(usize) -> bool) -> Self {
        let kept = || (0..self.len()).filter(|&row| keep(row));
        let mut copy = Self { rows: kept().count() as u32, ..Self::with_widths(self.widths) };
        copy.reserve(copy.len());
        kept().for_each(|row| copy.bytes.extend_from_slice(&self.bytes[self.place(row..row + 1)]));
        copy
    }

    /// Removes the first `rows` rows. The capacity stays the same.
    pub(super) fn remove_first(&mut self, rows: usize) {
        self.bytes.drain(self.place(0..rows));
        self.rows -= rows as u32;
    }

    /// Returns whether adding one more row would require a larger allocation.
    pub(super) fn is_full(&self) -> bool {
        self.bytes.capacity() - self.bytes.len() < self.row_bytes.into()
    }

    /// Returns the heap memory of the table, in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Appends the encoding of `rows` to `out`. [`Self::import`] reads it as a separate table.
    pub(super) fn export(&self, rows: Range<usize>, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.widths);
        put_varint(out, rows.len() as u64);
        out.extend_from_slice(&self.bytes[self.place(rows)]);
    }

    /// Reads what [`Self::export`] wrote. Returns `None` if the bytes are not a valid table.
    pub(super) fn import(reader: &mut Reader<'_>) -> Option<Self> {
        let widths: [u8; COLUMNS] = reader.take(COLUMNS)?.try_into().ok()?;
        // The first column holds the revision. A revision is never 0, so that column is at least one byte wide.
        if widths[0] == 0 || widths.iter().any(|&width| width > 8) {
            return None;
        }

        let table = Self { rows: u32::try_from(reader.varint()?).ok()?, ..Self::with_widths(widths) };
        Some(Self { bytes: reader.take(table.place(0..table.len()).len())?.to_vec(), ..table })
    }
}

/// Returns the number of bytes needed to store `number`. Zero needs none.
fn width_of(number: u64) -> u8 {
    (u64::BITS - number.leading_zeros()).div_ceil(8) as u8
}

/// Returns the numbers that make up a version's row. The create revision is stored XORed with the main revision. For a
/// key that was written once, the two are equal, so the result is 0 and needs no bytes.
fn numbers_of(version: Version) -> [u64; COLUMNS] {
    let Version { main, sub, create_revision, version, lease, location } = version;
    [
        main as u64,
        sub.into(),
        (main ^ create_revision) as u64,
        version as u64,
        lease as u64,
        location.segment.into(),
        location.offset.into(),
        location.length.into(),
        location.author_bytes.into(),
    ]
}

fn version_of(numbers: [u64; COLUMNS]) -> Version {
    let [main, sub, created, version, lease, segment, offset, length, author_bytes] = numbers;
    Version {
        main: main as i64,
        sub: sub as u32,
        create_revision: (main ^ created) as i64,
        version: version as i64,
        lease: lease as i64,
        location: Location {
            segment: segment as u32,
            offset: offset as u32,
            length: length as u32,
            author_bytes: author_bytes as u8,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_testing::SeededRandom;

    #[test]
    fn numbers_of_every_width_come_back() {
        for seed in 0..200 {
            let mut random = SeededRandom::new(seed);
            let (mut table, mut model) = (VersionTable::default(), Vec::new());
            for step in 0..40 {
                // The numbers grow, so that columns widen while the table has rows.
                let numbers = std::array::from_fn(|_| random.next_u64() >> (63 - random.below(64.min(2 * step + 1))));
                let (version, row) = (version_of(numbers), random.below(model.len() as u64 + 1) as usize);
                if row < model.len() && random.one_in(3) {
                    table.set(row, version);
                    model[row] = version;
                } else {
                    table.insert(row, version);
                    model.insert(row, version);
                }
                assert_eq!((0..table.len()).map(|row| table.get(row)).collect::<Vec<_>>(), model, "seed {seed}");
            }
        }
    }
}
