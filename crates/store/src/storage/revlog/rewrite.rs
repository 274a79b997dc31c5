//! Reclaims disk space by copying the live records of mostly dead segments (sources) into new segments (outputs).
//!
//! One rewrite runs at a time, in two stages: it copies the records, and then reports their new locations. The caller
//! decides whether a record is live, and is asked in both stages.
//!
//! Outputs are sealed before they replace the sources in the log. Sources stay readable until every new location has
//! been reported, and their files stay until a checkpoint that names the outputs is durable.

use super::footer::{FooterBuilder, FooterCursor};
use super::header::HEADER_BYTES;
use super::load::{listing, rebuild_footer};
use super::log::{Retired, RevLog};
use super::record::{FRAME_BYTES, Location, decode, framed_length};
use super::rewriting::{Copied, Open, Output, Rewriting, Stage};
use super::segment::Segment;
use crate::error::DiskError;
use crate::kv::revision::Revision;
use std::mem;
use std::ops::Range;
use std::sync::Arc;

/// The bytes that checking one footer entry costs in a step's budget.
const ENTRY_COST_BYTES: usize = 64;
/// The most bytes of adjacent live records that are fetched with one read.
const RUN_BYTES_MAX: u32 = 256 << 10;
/// The active segment is sealed for rewriting when it is mostly dead and holds at least `segment_bytes` divided by this
/// number. A smaller gain is not worth a new file.
const ACTIVE_PART_MIN: u32 = 16;

/// A callback that returns whether the record of a key and revision is still in use at a location.
type Alive<'a> = dyn FnMut(&[u8], Revision, Location) -> bool + 'a;
/// A callback that receives the key, revision, old location and new location of a moved record.
type Moved<'a> = dyn FnMut(&[u8], Revision, Location, Location) + 'a;

/// Adjacent live records of a source that have yet to be copied.
#[derive(Default)]
struct Run {
    offset: u32,
    length: u32,
}

impl Run {
    fn end(&self) -> u32 {
        self.offset + self.length
    }
}

#[derive(PartialEq, Eq)]
enum Progress {
    More,
    Done,
}

impl RevLog {
    /// Does one bounded step of rewriting mostly dead segments. `alive` decides whether a record is still in use, and
    /// `moved` receives each new location. Returns whether there is more to do.
    ///
    /// A step checks and copies about `bytes_max` bytes, and the next `sync` makes the copies durable. A new location
    /// is reported only after the step that added its segment to `view`. So a caller that fetches `view` after each
    /// step can read every location, old or new.
    ///
    /// An unreadable record aborts the rewrite. The old segments stay, and the damaged one is marked as suspect and is
    /// not rewritten until it has been examined.
    pub fn rewrite_step(
        &mut self,
        bytes_max: usize,
        alive: &mut Alive<'_>,
        moved: &mut Moved<'_>,
    ) -> Result<bool, DiskError> {
        let outcome = self.guarded(|log| {
            if log.rewriting.is_none() {
                log.rewriting = log.next_rewriting()?;
            }
            // Take the rewrite out of the log, so that the step can borrow both mutably.
            let Some(mut rewriting) = log.rewriting.take() else { return Ok(Ok(false)) };
            let progress = match rewriting.stage {
                Stage::Copying { .. } => match log.copy(&mut rewriting, bytes_max, alive) {
                    Err(error @ DiskError::Corrupt { .. }) => {
                        log.abandon(&rewriting)?;
                        return Ok(Err(error));
                    }
                    progress => progress?,
                },
                Stage::Relocating { .. } => log.relocate(&mut rewriting, bytes_max, alive, moved),
            };

            if progress == Progress::More {
                log.rewriting = Some(rewriting);
            }
            Ok(Ok(progress == Progress::More || log.has_wasteful_segment()))
        });
        outcome?
    }

    /// Makes the following rewrite steps replace every segment that has a dead record.
    pub fn defragment(&mut self) {
        let with_dead = self.ordered().filter(|segment| self.dead_bytes_of(segment) > 0);
        let retired = self.retired.iter().map(|retired| &retired.segment);
        self.loose = with_dead.chain(retired).map(|segment| segment.id()).collect();
    }

    /// Returns whether a file that [`Self::defragment`] has selected is still there.
    pub(crate) fn is_defragmenting(&self) -> bool {
        !self.loose.is_empty()
    }

    /// Aborts a rewrite: deletes its outputs and leaves its sources in place.
    fn abandon(&mut self, rewriting: &Rewriting) -> Result<(), DiskError> {
        for source in rewriting.sources.iter().filter(|source| source.condition().is_suspect()) {
            source.condition().note_failed_rewrite();
        }
        for output in &rewriting.outputs {
            self.dead.remove(&output.segment.id());
            self.remove_file(output.segment.path().to_owned())?;
        }
        Ok(())
    }

    fn next_rewriting(&mut self) -> Result<Option<Rewriting>, DiskError> {
        if self.next_sources().is_none() && self.is_active_wasteful() {
            self.seal_active()?;
        }
        Ok(self.next_sources().map(|range| Rewriting {
            sources: self.sealed[range].to_vec(),
            outputs: Vec::new(),
            copies: Vec::new(),
            copies_starts: Vec::new(),
            stage: Stage::Copying { source: 0, open: None },
        }))
    }

    /// Returns whether a segment should be rewritten, because it is damaged or has too few live records. A suspect
    /// segment must be examined first, because its damaged records cannot be copied.
    pub(super) fn is_wasteful(&self, segment: &Segment) -> bool {
        let condition = segment.condition();
        // In an examined segment only dead records can be unreadable, and those are not copied.
        let is_loose =
            || self.dead_bytes_of(segment) * 2 > segment.record_bytes() || self.loose.contains(&segment.id());
        condition.needs_rewrite() || (!condition.is_suspect() && is_loose())
    }

    pub(super) fn has_wasteful_segment(&self) -> bool {
        self.sealed.iter().any(|segment| self.is_wasteful(segment)) || self.is_active_wasteful()
    }

    pub(super) fn is_active_wasteful(&self) -> bool {
        self.active.as_ref().is_some_and(|active| {
            self.is_wasteful(&active.segment)
                && (active.segment.condition().needs_rewrite()
                    || self.loose.contains(&active.segment.id())
                    || active.segment.records_end() >= self.config.segment_bytes / ACTIVE_PART_MIN)
        })
    }

    /// Selects the first sealed segment that should be rewritten, and the neighbours to merge with it. A neighbour is
    /// merged if it should be rewritten too, or has no more live bytes than the selection so far. The second rule keeps
    /// the number of small segments low, and copies a record only when the size of its segment at least doubles.
    ///
    /// On a nearly full disk, it begins with the segment that needs the least space instead, and merges only what fits.
    pub(super) fn next_sources(&self) -> Option<Range<usize>> {
        let segments = &self.sealed;
        let mut wasteful = (0..segments.len()).filter(|&position| self.is_wasteful(&segments[position]));
        let mut capacity = u64::from(self.config.segment_bytes.saturating_sub(HEADER_BYTES));
        let first = match self.scarce_free_bytes() {
            None => wasteful.next()?,
            Some(free) => {
                capacity = capacity.min(free.saturating_sub(self.margin_bytes()));
                let possible = wasteful.filter(|&position| self.can_rewrite(&segments[position], free));
                possible.min_by_key(|&position| self.live_bytes_of(&segments[position]))?
            }
        };
        let (mut start, mut end) = (first, first + 1);
        let mut total = self.live_bytes_of(&segments[first]);

        let joins = |segment: &Segment, total: u64| {
            let live = self.live_bytes_of(segment);
            let joins = self.is_wasteful(segment) || (live <= total && !segment.condition().is_suspect());
            joins && total + live <= capacity
        };

        loop {
            if start > 0 && joins(&segments[start - 1], total) {
                start -= 1;
                total += self.live_bytes_of(&segments[start]);
            } else if end < segments.len() && joins(&segments[end], total) {
                total += self.live_bytes_of(&segments[end]);
                end += 1;
            } else {
                return Some(start..end);
            }
        }
    }

    fn copy(
        &mut self,
        rewriting: &mut Rewriting,
        bytes_max: usize,
        alive: &mut Alive<'_>,
    ) -> Result<Progress, DiskError> {
        let mut budget = bytes_max.max(1);
        let Stage::Copying { source: mut position, mut open } =
            mem::replace(&mut rewriting.stage, Stage::Copying { source: 0, open: None })
        else {
            unreachable!("copying is called in its stage");
        };

        while budget > 0 && position < rewriting.sources.len() {
            let source = rewriting.sources[position].clone();
            let mut current = match open.take() {
                Some(current) => current,
                None => {
                    rewriting.copies_starts.push(rewriting.copies.len());
                    open_source(&source)?
                }
            };

            let entries = &current.footer.entries;
            let mut run = Run::default();
            while budget > 0 && !current.cursor.is_at_end(entries) {
                let end = u64::from(current.footer.records_end);
                let entry = current
                    .cursor
                    .next(entries)
                    .ok_or_else(|| source.corrupt(end, "a footer that does not fit the segment"))?;
                budget = budget.saturating_sub(ENTRY_COST_BYTES);
                let from = entry.location(source.id());
                if !alive(entry.fields.key, entry.revision, from) {
                    continue;
                }
                budget = budget.saturating_sub(entry.length as usize);

                if run.end() != entry.offset || run.length.saturating_add(entry.length) > RUN_BYTES_MAX {
                    self.copy_run(rewriting, &source, &run)?;
                    run = Run { offset: entry.offset, length: 0 };
                }
                if self.needs_output(rewriting, u64::from(run.length) + u64::from(entry.length)) {
                    self.copy_run(rewriting, &source, &run)?;
                    run = Run { offset: entry.offset, length: 0 };
                    self.begin_output(rewriting)?;
                }

                let output = rewriting.outputs.last_mut().expect("an output was begun");
                output.footer.push(entry.revision, entry.deletion, &entry.fields, entry.length, entry.author_bytes);
                rewriting.copies.push(Copied {
                    from_offset: from.offset,
                    to_segment: output.segment.id(),
                    to_offset: output.segment.records_end() + run.length,
                });
                run.length += entry.length;
            }
            self.copy_run(rewriting, &source, &run)?;
            if current.cursor.is_at_end(entries) {
                position += 1;
            } else {
                open = Some(current);
            }
        }

        if position < rewriting.sources.len() {
            rewriting.stage = Stage::Copying { source: position, open };
            return Ok(Progress::More);
        }
        self.place(rewriting)
    }

    fn needs_output(&self, rewriting: &Rewriting, more: u64) -> bool {
        rewriting.outputs.last().is_none_or(|output| {
            let end = u64::from(output.segment.records_end());
            output.footer.count() > 0 && end + more > self.config.segment_bytes.into()
        })
    }

    fn begin_output(&mut self, rewriting: &mut Rewriting) -> Result<(), DiskError> {
        if let Some(output) = rewriting.outputs.last() {
            output.finish()?;
        }
        let segment = self.create_segment()?;
        rewriting.outputs.push(Output { segment, footer: FooterBuilder::default() });
        Ok(())
    }

    fn copy_run(&self, rewriting: &Rewriting, source: &Segment, run: &Run) -> Result<(), DiskError> {
        let Some(output) = rewriting.outputs.last().filter(|_| run.length > 0) else { return Ok(()) };
        let bytes = source.read(run.offset.into(), run.length as usize)?;
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let offset = u64::from(run.end()) - rest.len() as u64;
            let length = if rest.len() < FRAME_BYTES { 0 } else { framed_length(rest) as usize };
            let record = &rest[..length.min(rest.len())];
            let parts = decode(record).map_err(|what| source.corrupt(offset, what))?;
            output.segment.append(parts.revision.main, |buffer, _| {
                buffer.extend_from_slice(record);
                length as u32
            });
            rest = &rest[length..];
            if output.segment.buffered() >= self.config.buffer_bytes {
                output.segment.flush()?;
            }
        }
        Ok(())
    }

    /// Replaces the sources with the outputs in the log.
    fn place(&mut self, rewriting: &mut Rewriting) -> Result<Progress, DiskError> {
        if let Some(output) = rewriting.outputs.last() {
            output.finish()?;
        }
        self.unsynced.extend(rewriting.outputs.iter().map(|output| output.segment.clone()));
        // A busy disk may have postponed the creation of an output past the last sync of the directory.
        self.names_changed |= !rewriting.outputs.is_empty();

        let first = rewriting.sources[0].id();
        let start = self.sealed.iter().position(|segment| segment.id() == first).expect("sources stay in the order");
        let outputs = rewriting.outputs.iter().map(|output| output.segment.clone());
        let replaced = self.sealed.splice(start..start + rewriting.sources.len(), outputs);
        self.retired.extend(replaced.map(Retired::new));

        for source in &rewriting.sources {
            self.dead.remove(&source.id());
            source.condition().set_moving(true);
        }
        for output in &rewriting.outputs {
            self.dead.entry(output.segment.id()).or_default();
            output.segment.condition().set_moving(true);
        }

        self.renew_view();
        rewriting.stage =
            Stage::Relocating { output: 0, source: 0, position: 0, cursor: FooterCursor::new(HEADER_BYTES) };
        Ok(if rewriting.outputs.is_empty() { Progress::Done } else { Progress::More })
    }

    /// Reports the new locations to `moved`. If a record has died since it was copied, marks its copy as dead instead.
    fn relocate(
        &mut self,
        rewriting: &mut Rewriting,
        bytes_max: usize,
        alive: &mut Alive<'_>,
        moved: &mut Moved<'_>,
    ) -> Progress {
        let Rewriting { sources, outputs, copies, copies_starts, stage } = rewriting;
        let Stage::Relocating { output: place, source, position, cursor } = stage else {
            unreachable!("relocating is called in its stage");
        };
        let mut budget = bytes_max.max(1);

        while let Some(output) = outputs.get(*place) {
            let entries = output.footer.entries();
            if cursor.is_at_end(entries) {
                *place += 1;
                *cursor = FooterCursor::new(HEADER_BYTES);
                continue;
            }
            if budget == 0 {
                return Progress::More;
            }
            budget = budget.saturating_sub(ENTRY_COST_BYTES);
            let entry = cursor.next(entries).expect("a footer that this process built can be read");

            while copies_starts.get(*source + 1).is_some_and(|start| start <= position) {
                *source += 1;
            }
            let Copied { from_offset, to_segment, to_offset } = copies[*position];
            *position += 1;
            let to = entry.location(output.segment.id());
            let from = Location { segment: sources[*source].id(), offset: from_offset, ..to };
            assert_eq!((to.segment, to.offset), (to_segment, to_offset), "a copy lies where it was planned");

            if alive(entry.fields.key, entry.revision, from) {
                moved(entry.fields.key, entry.revision, from, to);
            } else {
                self.mark_dead(to);
            }
        }
        Progress::Done
    }
}

fn open_source(source: &Arc<Segment>) -> Result<Open, DiskError> {
    let footer = match listing(source)? {
        Some(footer) => footer,
        None => rebuild_footer(source, &source.reference())?,
    };
    Ok(Open { footer, cursor: FooterCursor::new(HEADER_BYTES) })
}
