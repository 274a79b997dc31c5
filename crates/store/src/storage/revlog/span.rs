//! The revisions of a segment, with enough offsets to begin a scan near any of them.

use super::header::HEADER_BYTES;
use super::record::Reader;
use crate::kv::encode::put_varint;

/// Distance in bytes between marks, which are the offsets at which a scan can begin.
const MARK_SPACING_BYTES: u32 = 64 << 10;

/// The range of revisions in a segment, with a sparse index from revisions to offsets.
#[derive(Clone, Debug, Default)]
pub(crate) struct Span {
    records: u64,
    first_main: i64,
    last_main: i64,
    marks: Vec<Mark>,
}

/// An entry of the sparse index: the main revision and the offset of one record.
#[derive(Clone, Copy, Debug)]
struct Mark {
    main: i64,
    offset: u32,
}

impl Span {
    /// Adds the next record of the segment.
    pub(crate) fn push(&mut self, main: i64, offset: u32) {
        if self.records == 0 {
            self.first_main = main;
        }
        let last_marked = self.marks.last().map_or(HEADER_BYTES, |mark| mark.offset);
        if offset - last_marked >= MARK_SPACING_BYTES {
            self.marks.push(Mark { main, offset });
        }
        self.records += 1;
        self.last_main = main;
    }

    /// Returns the offset from which to scan for the first record at or above revision `from`, or `None` if there is no
    /// such record.
    pub(super) fn start_of(&self, from: i64) -> Option<u32> {
        if self.records == 0 || self.last_main < from {
            return None;
        }
        if self.first_main >= from {
            return Some(HEADER_BYTES);
        }

        // A mark may lie in the middle of a revision's records, so the scan must begin at a mark with an older
        // revision.
        let older = self.marks.partition_point(|mark| mark.main < from);
        Some(self.marks[..older].last().map_or(HEADER_BYTES, |mark| mark.offset))
    }

    /// Returns the number of records.
    pub(super) fn records(&self) -> u64 {
        self.records
    }

    /// Returns the main revision of the last record.
    pub(super) fn last_main(&self) -> i64 {
        self.last_main
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.marks.shrink_to_fit();
    }

    /// Appends the span to `out` as varints. A mark is stored as its difference to the one before.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.records, self.first_main as u64, self.last_main as u64, self.marks.len() as u64] {
            put_varint(out, number);
        }
        let mut before = Mark { main: self.first_main, offset: 0 };
        for &mark in &self.marks {
            put_varint(out, (mark.main - before.main) as u64);
            put_varint(out, (mark.offset - before.offset).into());
            before = mark;
        }
    }

    /// Reads what [`Self::encode`] wrote.
    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (records, first_main, last_main) = (reader.varint()?, reader.varint()? as i64, reader.varint()? as i64);
        let mut span = Self { records, first_main, last_main, marks: Vec::new() };

        let mut mark = Mark { main: first_main, offset: 0 };
        for _ in 0..reader.varint()? {
            mark.main = mark.main.checked_add_unsigned(reader.varint()?)?;
            mark.offset = mark.offset.checked_add(u32::try_from(reader.varint()?).ok()?)?;
            span.marks.push(mark);
        }
        span.shrink_to_fit();
        Some(span)
    }
}
