//! The writer of the revision log.
//!
//! Owns the list of segments, what is dead in each, and which files may be deleted. Does not own what is alive.
//! Invariant: a file that the latest durable checkpoint names is never changed below the length named, and never
//! deleted; after an error of the disk nothing more is written.

use super::dead::DeadRecords;
use super::footer::FooterBuilder;
use super::load::{Opening, open_broken};
use super::record::{LoadedEntry, Location, RECORD_OVERHEAD, encode, key_fields};
use super::rewrite::Rewriting;
use super::segment::{Segment, is_segment_name, segment_id, segment_path};
use super::sizes::Sizes;
use super::syncing::Syncing;
use super::view::SegmentSet;
use crate::disk::{Disk, is_left_behind, is_removed};
use crate::error::DiskError;
use crate::revision::Revision;
use quorate_proto::quoratepb::SegmentRef;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// Sizes of the log.
#[derive(Clone, Copy, Debug)]
pub struct RevLogConfig {
    /// A segment is sealed when its records would grow beyond this, bytes. A longer record gets a segment for itself.
    pub segment_bytes: u32,
    /// Appended bytes kept in memory before they are written to the file, bytes.
    pub buffer_bytes: usize,
}

/// The writer. One owner.
pub struct RevLog {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) folder: String,
    pub(super) config: RevLogConfig,
    /// In revision order; all before `active`.
    pub(super) sealed: Vec<Arc<Segment>>,
    pub(super) active: Option<Active>,
    /// Dead records of each segment in `sealed` and `active`.
    pub(super) dead: BTreeMap<u32, Arc<DeadRecords>>,
    /// Of everything but `active` and what a rewriting has not put in place.
    pub(super) sizes: Sizes,
    pub(super) retired: Vec<Retired>,
    pub(super) leftovers: Leftovers,
    pub(super) rewriting: Option<Rewriting>,
    /// Segments that are rewritten although most of them is alive.
    pub(super) loose: BTreeSet<u32>,
    pub(super) next_id: u32,
    /// Sealed since the last sync.
    pub(super) unsynced: Vec<Arc<Segment>>,
    /// Files were created since the folder was last synced.
    pub(super) names_changed: bool,
    last: Revision,
    view: Arc<SegmentSet>,
    has_failed: bool,
}

/// The segment that takes new records, with the footer that it will end in.
pub(super) struct Active {
    pub(super) segment: Arc<Segment>,
    pub(super) footer: FooterBuilder,
    synced_length: u64,
}

/// Files that nobody needs, and that could not be removed because they are open.
#[derive(Default)]
pub(super) struct Leftovers {
    /// To be tried again with the next checkpoint.
    waiting: Vec<String>,
    due: Vec<String>,
}

/// A segment that was rewritten. Its file goes when no durable checkpoint names it and nothing leads to it.
pub(super) struct Retired {
    pub(super) segment: Arc<Segment>,
    pub(super) named: Named,
}

/// Who may need the file of a retired segment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Named {
    /// A start from the latest checkpoint.
    Yes,
    /// The latest `sync` told a list without it, which is not known to be durable.
    NotNext,
    /// No start.
    No,
}

impl Retired {
    pub(super) fn new(segment: Arc<Segment>) -> Self {
        Self { segment, named: Named::Yes }
    }
}

impl RevLog {
    /// Opens the log as a checkpoint names it: cuts off what lies beyond, removes segments it does not name, and tells
    /// every record that is not dead in revision order. With no segments it starts empty.
    ///
    /// Of sealed segments only the footer is read; a broken one is made again when all records are whole. Anything
    /// else that is missing or broken is an error. After an error the log on disk is as it was, but for such repairs
    /// and cuts.
    pub fn open(
        disk: Arc<dyn Disk>,
        folder: &str,
        config: RevLogConfig,
        segments: &[SegmentRef],
        entry: &mut dyn FnMut(LoadedEntry<'_>),
    ) -> Result<Self, DiskError> {
        let mut opening = Opening::new(disk, folder);
        for reference in segments {
            opening.read(reference, entry)?;
        }
        Self::opened(opening, config)
    }

    /// The log that the segments make which were read. Removes others.
    pub(crate) fn opened(opening: Opening, config: RevLogConfig) -> Result<Self, DiskError> {
        let Opening { disk, folder, last, dead, sealed, growing } = opening;
        disk.create_folder(&folder).map_err(|error| DiskError::io(&folder, error))?;
        let named: BTreeSet<String> = dead.keys().map(|&id| segment_path(&folder, id)).collect();
        let mut last_id = dead.last_key_value().map_or(0, |(&id, _)| id);
        let mut leftovers = Leftovers::default();
        for name in disk.list(&folder).map_err(|error| DiskError::io(&folder, error))? {
            let path = format!("{folder}/{name}");
            let is_over = (is_segment_name(&name) && !named.contains(&path)) || is_left_behind(&name);
            if is_over && !is_removed(&path, disk.remove(&path))? {
                // Somebody reads it: no new segment may take its name.
                last_id = last_id.max(segment_id(&name).unwrap_or(0));
                leftovers.waiting.push(path);
            }
        }
        let mut log =
            Self { sealed, leftovers, last, next_id: last_id.saturating_add(1), ..Self::empty(disk, &folder, config) };
        log.active = growing.map(|(segment, footer)| Active { synced_length: segment.written(), segment, footer });
        log.dead = dead.into_iter().map(|(id, dead)| (id, Arc::new(dead))).collect();
        log.renew_view();
        Ok(log)
    }

    /// A log that has no records, in place of one that cannot be read. Nothing may be appended to it. Its view leads to those of
    /// the named files that can be opened, whatever state they are in.
    pub(crate) fn without_records(
        disk: Arc<dyn Disk>,
        folder: &str,
        config: RevLogConfig,
        segments: &[SegmentRef],
    ) -> Self {
        let found = segments.iter().filter_map(|reference| open_broken(&*disk, folder, reference)).collect();
        // Appending to it ends in an error: the files below the folder are not its own.
        Self { view: SegmentSet::new(folder, found, []), has_failed: true, ..Self::empty(disk, folder, config) }
    }

    fn empty(disk: Arc<dyn Disk>, folder: &str, config: RevLogConfig) -> Self {
        Self {
            disk,
            folder: folder.to_string(),
            config,
            sealed: Vec::new(),
            active: None,
            dead: BTreeMap::new(),
            retired: Vec::new(),
            leftovers: Leftovers::default(),
            rewriting: None,
            loose: BTreeSet::new(),
            next_id: 1,
            sizes: Sizes::default(),
            unsynced: Vec::new(),
            names_changed: false,
            last: Revision::default(),
            view: SegmentSet::new(folder, Vec::new(), []),
            has_failed: false,
        }
    }

    /// The segments for readers. Records appended later are readable through it as long as they fit its newest segment.
    pub fn view(&self) -> Arc<SegmentSet> {
        self.view.clone()
    }

    /// The newest revision appended; 0.0 when there is none.
    pub fn last_revision(&self) -> Revision {
        self.last
    }

    /// Appends a record; readable at once, durable after `sync`.
    ///
    /// Panics when the revision is not above all others, or when the payload is no encoded `mvccpb.KeyValue`.
    pub fn append(&mut self, revision: Revision, deletion: bool, key_value: &[u8]) -> Result<Location, DiskError> {
        self.guarded(|log| log.append_record(revision, deletion, key_value))
    }

    /// Makes everything durable and says what a checkpoint must name; see [`Syncing::finish`].
    pub fn sync(&mut self) -> Result<Vec<SegmentRef>, DiskError> {
        self.guarded(|log| log.begin_sync_all()?.finish())
    }

    /// Hands what is in memory to the operating system, and all that takes longer to the caller. One at a time: before the
    /// next one this one's end must be told, by [`Self::checkpointed`] or [`Self::fail`].
    pub fn begin_sync(&mut self) -> Result<Syncing, DiskError> {
        self.guarded(Self::begin_sync_all)
    }

    /// A sync that was begun failed: nothing more is written.
    pub fn fail(&mut self) {
        self.has_failed = true;
    }

    /// Compaction made this record unreachable: it is not told by the next `open` if it is still there. A record in a
    /// segment that was rewritten, whose new place was told, needs no mark.
    pub fn mark_dead(&mut self, location: Location) {
        // While a rewriting is under way a record may have two places. Dead in only one of them it could come back:
        // the deletion that ended its key may be dropped before its new place is told.
        let copied = self.rewriting.as_ref().and_then(|rewriting| rewriting.copied_to(location));
        let is_placed = self.rewriting.as_ref().is_some_and(Rewriting::is_placed);
        if let Some(copied) = copied {
            let dead = Arc::make_mut(self.dead.entry(copied.segment).or_default());
            let died = dead.insert(copied.offset, copied.length);
            self.sizes.dead_bytes += if is_placed { died } else { 0 };
        }
        if let Some(dead) = self.dead.get_mut(&location.segment) {
            self.sizes.dead_bytes += Arc::make_mut(dead).insert(location.offset, location.length);
        }
    }

    /// Whether nothing can be written any more.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Whether a rewriting is under way.
    pub fn is_rewriting(&self) -> bool {
        self.rewriting.is_some()
    }

    /// Bytes of records that are not dead.
    pub fn live_bytes(&self) -> u64 {
        let active = self.active.as_ref().map_or(0, |active| active.segment.record_bytes());
        (self.sizes.record_bytes + active).saturating_sub(self.sizes.dead_bytes)
    }

    /// Bytes of all segment files, those included that wait for their deletion, and what is still in memory.
    pub fn disk_bytes(&self) -> u64 {
        let active = self.active.as_ref().map_or(0, |active| active.segment.length());
        let outputs: u64 =
            self.rewriting.iter().flat_map(Rewriting::unplaced_outputs).map(|output| output.length()).sum();
        self.sizes.file_bytes + active + outputs
    }

    /// Bytes of files that only wait for the next checkpoint to be deleted.
    pub fn retired_bytes(&self) -> u64 {
        self.sizes.retired_bytes
    }

    /// A checkpoint with the segments of the latest `sync` is durable: files that only older ones named may go, and go.
    pub fn checkpointed(&mut self) -> Result<(), DiskError> {
        self.release_files();
        while self.delete_file()? {}
        Ok(())
    }

    /// The same, but the files go one by one, with [`Self::delete_file`]: each takes the operating system its time.
    pub fn release_files(&mut self) {
        for retired in self.retired.iter_mut().filter(|retired| retired.named == Named::NotNext) {
            retired.named = Named::No;
        }
        self.leftovers.due.append(&mut self.leftovers.waiting);
        self.measure();
    }

    /// Deletes one file that nobody needs; whether there was one. Its space is free when no view leads to it any more.
    pub fn delete_file(&mut self) -> Result<bool, DiskError> {
        self.guarded(|log| {
            let is_needed =
                |segment: &Segment| log.rewriting.as_ref().is_some_and(|rewriting| rewriting.reads(segment));
            let is_free = |retired: &Retired| retired.named == Named::No && !is_needed(&retired.segment);
            let Some(position) = log.retired.iter().position(is_free) else {
                let Some(path) = log.leftovers.due.pop() else { return Ok(false) };
                return log.remove_file(path).map(|()| true);
            };
            let path = log.retired[position].segment.path().to_owned();
            log.remove_file(path)?;
            log.retired.remove(position).segment.deleted();
            log.renew_view();
            Ok(true)
        })
    }

    /// Removes a file that nobody needs, or notes that it is open and has to wait.
    pub(super) fn remove_file(&mut self, path: String) -> Result<(), DiskError> {
        if !is_removed(&path, self.disk.remove(&path))? {
            self.leftovers.waiting.push(path);
        }
        Ok(())
    }

    /// Refuses everything after the first failure: what a failed write or sync left on the disk is unknown.
    pub(super) fn guarded<T>(&mut self, act: impl FnOnce(&mut Self) -> Result<T, DiskError>) -> Result<T, DiskError> {
        if self.has_failed {
            let source = io::Error::other("nothing more is written after the disk failed");
            return Err(DiskError::io(&self.folder, source));
        }
        let outcome = act(self);
        self.has_failed = outcome.is_err();
        outcome
    }

    pub(super) fn ordered(&self) -> impl Iterator<Item = &Arc<Segment>> {
        self.sealed.iter().chain(self.active.iter().map(|active| &active.segment))
    }

    pub(super) fn dead_bytes_of(&self, segment: &Segment) -> u64 {
        self.dead.get(&segment.id()).map_or(0, |dead| dead.bytes())
    }

    pub(super) fn live_bytes_of(&self, segment: &Segment) -> u64 {
        segment.record_bytes().saturating_sub(self.dead_bytes_of(segment))
    }

    pub(super) fn renew_view(&mut self) {
        let retired = self.retired.iter().map(|retired| retired.segment.clone());
        self.view = SegmentSet::new(&self.folder, self.ordered().cloned().collect(), retired);
        self.measure();
    }

    pub(super) fn create_segment(&mut self) -> Result<Arc<Segment>, DiskError> {
        let id = self.next_id;
        self.next_id = id.checked_add(1).expect("fewer than 2^32 segments");
        self.names_changed = true;
        Segment::create(&*self.disk, &self.folder, id)
    }

    fn append_record(&mut self, revision: Revision, deletion: bool, key_value: &[u8]) -> Result<Location, DiskError> {
        assert!(revision > self.last, "revision {revision:?} comes after {:?}", self.last);
        let fields = key_fields(deletion, key_value).expect("a payload is an encoded mvccpb.KeyValue");
        let length = (RECORD_OVERHEAD + key_value.len()) as u64;
        let is_full = self.active.as_ref().is_some_and(|active| {
            active.segment.record_bytes() > 0
                && u64::from(active.segment.records_end()) + length > self.config.segment_bytes.into()
        });
        if is_full {
            self.seal_active()?;
        }
        if self.active.is_none() {
            let segment = self.create_segment()?;
            self.dead.insert(segment.id(), Arc::default());
            self.active = Some(Active { segment, footer: FooterBuilder::default(), synced_length: 0 });
            self.renew_view();
        }
        let active = self.active.as_mut().expect("an active segment was made above");
        let (offset, length) =
            active.segment.append(revision.main, |buffer| encode(buffer, revision, deletion, key_value));
        active.footer.push(revision, deletion, &fields, length);
        self.last = revision;
        if active.segment.buffered() >= self.config.buffer_bytes {
            active.segment.flush()?;
        }
        Ok(Location { segment: active.segment.id(), offset, length })
    }

    /// Ends the active segment; the next record begins another.
    pub(super) fn seal_active(&mut self) -> Result<(), DiskError> {
        if let Some(active) = self.active.take() {
            let footer = active.footer.finish(active.segment.records_end());
            let sealed = active.segment.seal(&footer);
            self.sealed.push(active.segment.clone());
            self.unsynced.push(active.segment);
            self.measure();
            sealed?;
        }
        Ok(())
    }

    fn begin_sync_all(&mut self) -> Result<Syncing, DiskError> {
        let mut files = std::mem::take(&mut self.unsynced);
        if let Some(active) = &mut self.active {
            active.segment.flush()?;
            if active.synced_length != active.segment.length() {
                active.synced_length = active.segment.length();
                files.push(active.segment.clone());
            }
        }
        let names = std::mem::take(&mut self.names_changed).then(|| (self.disk.clone(), self.folder.clone()));
        for retired in self.retired.iter_mut().filter(|retired| retired.named == Named::Yes) {
            retired.named = Named::NotNext;
        }
        let dead = |segment: &Segment| self.dead.get(&segment.id()).cloned().unwrap_or_default();
        let references = self.ordered().map(|segment| (segment.reference(), dead(segment))).collect();
        Ok(Syncing { files, names, references })
    }

    /// What there is, as `sync` says it, of which not all may be durable.
    pub fn references(&self) -> Vec<SegmentRef> {
        let dead = |segment: &Segment| self.dead.get(&segment.id()).map(|dead| dead.encode()).unwrap_or_default();
        self.ordered().map(|segment| SegmentRef { dead_offsets: dead(segment), ..segment.reference() }).collect()
    }
}
