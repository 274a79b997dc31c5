//! The state of a rewrite in progress: its sources, its outputs, and the two locations of each copied record.
//!
//! The log asks it about records that are on the move. The steps that advance it are in `rewrite`.

use super::footer::{Footer, FooterBuilder, FooterCursor};
use super::record::Location;
use super::segment::Segment;
use crate::error::DiskError;
use std::sync::Arc;

/// The state of one rewrite of adjacent segments.
pub(super) struct Rewriting {
    pub(super) sources: Vec<Arc<Segment>>,
    pub(super) outputs: Vec<Output>,
    /// The records that were copied, in order.
    pub(super) copies: Vec<Copied>,
    /// For each source that has been opened, the index of its first record in `copies`.
    pub(super) copies_starts: Vec<usize>,
    pub(super) stage: Stage,
}

pub(super) struct Output {
    pub(super) segment: Arc<Segment>,
    pub(super) footer: FooterBuilder,
}

/// The old and new location of a record. Its old segment follows from `copies_starts`.
#[derive(Clone, Copy)]
pub(super) struct Copied {
    pub(super) from_offset: u32,
    pub(super) to_segment: u32,
    pub(super) to_offset: u32,
}

pub(super) enum Stage {
    Copying { source: usize, open: Option<Open> },
    Relocating { output: usize, source: usize, position: usize, cursor: FooterCursor },
}

/// The source that is being read.
pub(super) struct Open {
    pub(super) footer: Footer,
    pub(super) cursor: FooterCursor,
}

impl Rewriting {
    /// Returns whether a segment is a source of this rewrite, so that locations in it may still be in use.
    pub(super) fn reads(&self, segment: &Segment) -> bool {
        self.sources.iter().any(|source| source.id() == segment.id())
    }

    /// Returns the location of a source record's copy. The record has both locations until the new one is reported.
    pub(super) fn copied_to(&self, from: Location) -> Option<Location> {
        let source = self.sources.iter().position(|source| source.id() == from.segment)?;
        let start = *self.copies_starts.get(source)?;
        let end = self.copies_starts.get(source + 1).copied().unwrap_or(self.copies.len());
        let copies = &self.copies[start..end];
        let found = copies.binary_search_by_key(&from.offset, |copied| copied.from_offset).ok()?;
        let Copied { to_segment, to_offset, .. } = copies[found];
        Some(Location { segment: to_segment, offset: to_offset, ..from })
    }

    /// Returns whether the outputs have replaced the sources in the log.
    pub(super) fn is_placed(&self) -> bool {
        matches!(self.stage, Stage::Relocating { .. })
    }

    /// Returns the outputs that are not yet part of the log.
    pub(super) fn unplaced_outputs(&self) -> impl Iterator<Item = &Arc<Segment>> {
        let is_placed = self.is_placed();
        self.outputs.iter().filter(move |_| !is_placed).map(|output| &output.segment)
    }
}

impl Output {
    pub(super) fn finish(&self) -> Result<(), DiskError> {
        self.segment.seal(self.footer.finish(self.segment.records_end()))
    }
}
