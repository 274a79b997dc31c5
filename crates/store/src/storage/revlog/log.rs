//! The writer of the revision log. It keeps the list of segments and their dead records, and decides when a file may be
//! deleted. The caller decides which records are dead.
//!
//! Crash safety rests on two rules. First, a file that the latest durable checkpoint lists is never deleted, and never
//! changed below the listed length. Second, nothing more is written after a disk error.

use super::dead::DeadRecords;
use super::load::{Opening, open_damaged};
use super::record::{LoadedEntry, Location, RECORD_OVERHEAD, author_bytes, encode, key_fields};
use super::rewriting::Rewriting;
use super::segment::{Segment, is_segment_name, segment_id, segment_path};
use super::syncing::Syncing;
use super::view::SegmentSet;
use crate::error::DiskError;
use crate::kv::revision::Revision;
use crate::storage::disk::{Disk, is_nfs_leftover, is_removed};
use quorate_proto::quoratepb::SegmentRef;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// A smaller segment is sealed only when it is full, because a copy of it costs no more than a further file.
const CUT_BYTES_MIN: u32 = 64 << 10;

/// The size limits of the log.
#[derive(Clone, Copy, Debug)]
pub struct RevLogConfig {
    /// The most bytes in a segment; most are sealed between half of this and all of it. A longer record gets a segment of
    /// its own.
    pub segment_bytes: u32,
    /// Number of appended bytes that are buffered in memory before they are written to the file.
    pub buffer_bytes: usize,
}

impl RevLogConfig {
    /// Returns whether a record of `length` bytes begins a new segment, if the records of the active one end at `end`.
    ///
    /// A snapshot need not write the segments that its receiver has as a whole, so members should cut at the same records.
    /// But compaction seals a segment at a moment that differs between members, and a rule by size alone would carry that
    /// difference into all later segments. So from half the size on, the record itself decides, and the members soon
    /// meet at the same one.
    fn begins_segment(self, end: u32, revision: Revision, length: u64) -> bool {
        let is_long_enough = end >= CUT_BYTES_MIN.max(self.segment_bytes / 2);
        u64::from(end) + length > self.segment_bytes.into()
            || (is_long_enough && is_cut_point(revision, length, self.segment_bytes / 4))
    }
}

/// Returns whether a segment may end before this record. This is content-defined chunking: a hash of the revision serves as a
/// random draw that succeeds with probability `length / usual_bytes`, so such records are about `usual_bytes` apart.
fn is_cut_point(revision: Revision, length: u64, usual_bytes: u32) -> bool {
    let place = (revision.main as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        ^ (revision.sub as u64).wrapping_mul(0xc2b2_ae3d_27d4_eb4f);
    let draw = (place ^ (place >> 32)).wrapping_mul(0x517c_c1b7_2722_0a95) >> 32;
    draw * u64::from(usual_bytes) < length << 32
}

/// The single writer of a revision log. Readers use a [`SegmentSet`].
pub struct RevLog {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) directory: String,
    pub(super) config: RevLogConfig,
    /// The sealed segments in revision order. All of them precede `active`.
    pub(super) sealed: Vec<Arc<Segment>>,
    pub(super) active: Option<Active>,
    /// Dead records of each segment in `sealed` and `active`.
    pub(super) dead: BTreeMap<u32, Arc<DeadRecords>>,
    /// Cached byte counts of the segments. Two things are not counted:
    ///
    /// - the length of `active`;
    /// - the new segments that a running rewrite is filling, until they replace the old ones.
    pub(super) sizes: Sizes,
    pub(super) retired: Vec<Retired>,
    pub(super) leftovers: Leftovers,
    pub(super) rewriting: Option<Rewriting>,
    /// Ids of the segments that `defragment` has selected for a rewrite, until their files are deleted. These
    /// segments are rewritten even if they are mostly live. Other segments must normally be more than half dead.
    pub(super) loose: BTreeSet<u32>,
    pub(super) next_id: u32,
    /// Segments that were sealed since the last sync.
    pub(super) unsynced: Vec<Arc<Segment>>,
    pub(super) uncompressed: Uncompressed,
    /// Whether files were created since the directory was last synced.
    pub(super) names_changed: bool,
    last: Revision,
    view: Arc<SegmentSet>,
    has_failed: bool,
}

/// The segment that receives new records.
pub(super) struct Active {
    pub(super) segment: Arc<Segment>,
    synced_length: u64,
}

/// The ids of the sealed segments that have not been considered for compression, except those that await a sync.
#[derive(Default)]
pub(super) struct Uncompressed {
    /// The segments that the checkpoint in progress lists as sealed for the first time.
    pub(super) syncing: Vec<u32>,
    /// The segments that a durable checkpoint lists as sealed.
    pub(super) ready: VecDeque<u32>,
    /// The segments that left `ready` because their last revision lies in `spared_revisions`.
    pub(super) spared: Vec<u32>,
    pub(super) spared_revisions: Range<i64>,
    pub(super) is_under_way: bool,
}

/// Sums that change only when the list of segments changes or a record is marked dead. They are cached
/// because the store asks for its size after every log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sizes {
    /// Bytes of the records in sealed segments.
    pub(super) record_bytes: u64,
    /// Bytes of the files of sealed and retired segments.
    pub(super) file_bytes: u64,
    /// Bytes of the files of retired segments that cannot be deleted before another checkpoint is durable.
    pub(super) retired_bytes: u64,
    /// Bytes of the dead records in the sealed segments and the active segment.
    pub(super) dead_bytes: u64,
    /// The part of `file_bytes` that compression saves.
    pub(super) saved_bytes: u64,
}

/// Paths of unused files that could not be removed because they were still open.
#[derive(Default)]
pub(super) struct Leftovers {
    /// Files whose removal is retried after the next checkpoint.
    waiting: Vec<String>,
    /// Files that `delete_file` may try to remove.
    due: Vec<String>,
}

/// A segment that a rewrite has replaced. Its file is deleted once no durable checkpoint lists it and no location in
/// the key index points into it.
pub(super) struct Retired {
    pub(super) segment: Arc<Segment>,
    pub(super) named: Named,
}

/// Whether a checkpoint still lists a segment that a rewrite has replaced. If one does, a restart may need the
/// segment's file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Named {
    /// A restart may need the file, because no checkpoint without the segment has been started yet.
    Yes,
    /// The newest checkpoint does not list the segment, but is not yet known to be durable. A restart may still use the
    /// previous checkpoint and need the file.
    NotNext,
    /// A checkpoint without the segment is durable, so no restart needs the file.
    No,
}

impl Retired {
    pub(super) fn new(segment: Arc<Segment>) -> Self {
        Self { segment, named: Named::Yes }
    }
}

impl RevLog {
    /// Opens the log with the `segments` that a checkpoint lists. Truncates each file to its listed length, removes
    /// unlisted segments, and calls `entry` with every record that is not dead, in revision order. Without segments,
    /// the log starts empty.
    ///
    /// For a sealed segment, only the footer (the index at the end of the file) is read. A corrupt footer is rebuilt if all
    /// records are intact. It is an error if a file is missing or its records cannot be listed. The call may then already have
    /// rebuilt footers and truncated files, but it has changed nothing else.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &str,
        config: RevLogConfig,
        segments: &[SegmentRef],
        entry: &mut dyn FnMut(LoadedEntry<'_>),
    ) -> Result<Self, DiskError> {
        let mut opening = Opening::new(disk, directory);
        for reference in segments {
            opening.read(reference, entry)?;
        }
        Self::opened(opening, config)
    }

    /// Creates the log from the segments that `opening` has read, and removes all other segment files.
    pub(crate) fn opened(opening: Opening, config: RevLogConfig) -> Result<Self, DiskError> {
        let Opening { disk, directory, last, dead, sealed, growing } = opening;
        disk.create_directory(&directory).map_err(|error| DiskError::io(&directory, error))?;

        // Remove the files that the checkpoint does not list.
        let named: BTreeSet<String> = dead.keys().map(|&id| segment_path(&directory, id)).collect();
        let mut last_id = dead.last_key_value().map_or(0, |(&id, _)| id);
        let mut leftovers = Leftovers::default();
        for name in disk.list(&directory).map_err(|error| DiskError::io(&directory, error))? {
            let path = format!("{directory}/{name}");
            let is_unused = (is_segment_name(&name) && !named.contains(&path)) || is_nfs_leftover(&name);
            if is_unused && !is_removed(&path, disk.remove(&path))? {
                // The file could not be removed because it is still open. Make sure that no new segment gets its name.
                last_id = last_id.max(segment_id(&name).unwrap_or(0));
                leftovers.waiting.push(path);
            }
        }

        let mut log = Self {
            sealed,
            leftovers,
            last,
            next_id: last_id.saturating_add(1),
            ..Self::empty(disk, &directory, config)
        };
        log.active = growing.map(|segment| Active { synced_length: segment.length(), segment });
        log.dead = dead.into_iter().map(|(id, dead)| (id, Arc::new(dead))).collect();
        let plain = log.sealed.iter().filter(|segment| segment.compressed().is_none());
        log.uncompressed.ready = plain.map(|segment| segment.id()).collect();
        log.renew_view();
        Ok(log)
    }

    /// Creates an empty, read-only log to use in place of a log that cannot be opened. Readers can still reach the old
    /// files: [`Self::view`] includes each of `segments` whose file can be opened, even if it is damaged.
    pub(crate) fn without_records(
        disk: Arc<dyn Disk>,
        directory: &str,
        config: RevLogConfig,
        segments: &[SegmentRef],
    ) -> Self {
        let found = segments.iter().filter_map(|reference| open_damaged(&*disk, directory, reference)).collect();
        // Set `has_failed` so that every write fails. The directory holds the files of the log that could not be opened,
        // and the empty log that is returned here must not change them.
        Self { view: SegmentSet::new(directory, found, []), has_failed: true, ..Self::empty(disk, directory, config) }
    }

    fn empty(disk: Arc<dyn Disk>, directory: &str, config: RevLogConfig) -> Self {
        Self {
            disk,
            directory: directory.to_string(),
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
            uncompressed: Uncompressed::default(),
            names_changed: false,
            last: Revision::default(),
            view: SegmentSet::new(directory, Vec::new(), []),
            has_failed: false,
        }
    }

    /// Returns a view of the current segments, for readers. The view also shows records that are later appended to its
    /// newest segment. It does not show segments that are created later.
    pub fn view(&self) -> Arc<SegmentSet> {
        self.view.clone()
    }

    /// Returns the revision of the newest record. If there is no record, both the main and the sub revision are 0.
    pub fn last_revision(&self) -> Revision {
        self.last
    }

    /// Appends a record and returns its location. The record is readable at once, and durable after the next sync.
    /// `author` may be empty.
    ///
    /// Panics in these cases:
    ///
    /// - `revision` is not higher than every revision in the log.
    /// - `key_value` is not an encoded `mvccpb.KeyValue`.
    /// - `author` is longer than [`super::AUTHOR_BYTES_MAX`] bytes.
    pub fn append(
        &mut self,
        revision: Revision,
        deletion: bool,
        key_value: &[u8],
        author: &[u8],
    ) -> Result<Location, DiskError> {
        self.guarded(|log| log.append_record(revision, deletion, key_value, author))
    }

    /// Writes the buffered records to their file, unless the disk is busy.
    pub(crate) fn flush(&mut self) -> Result<(), DiskError> {
        self.guarded(|log| log.active.as_ref().map_or(Ok(()), |active| active.segment.flush()))
    }

    /// Makes all records durable and returns the segments that a checkpoint must list. See [`Syncing::finish`].
    pub fn sync(&mut self) -> Result<Vec<SegmentRef>, DiskError> {
        self.guarded(|log| log.begin_sync_all()?.finish())
    }

    /// Begins a sync by writing the buffered records to the file. The caller then runs the slow fsyncs with
    /// [`Syncing::finish`]. Only one sync may be in progress. Before the caller begins another, it must call
    /// [`Self::checkpointed`] or [`Self::fail`].
    pub fn begin_sync(&mut self) -> Result<Syncing, DiskError> {
        self.guarded(Self::begin_sync_all)
    }

    /// Records that a sync from [`Self::begin_sync`] failed. The log refuses all further writes.
    pub fn fail(&mut self) {
        self.has_failed = true;
    }

    /// Marks a record as dead, because compaction has dropped it. `open` then skips the record even if it is still in a
    /// file.
    ///
    /// While a segment is rewritten, a record can have an old and a new location. One call is enough for both. Pass the
    /// new location if the rewrite has already reported it to the caller, and the old one otherwise.
    pub fn mark_dead(&mut self, location: Location) {
        // If a running rewrite has copied the record to a new segment, mark the copy too. Otherwise a restart could
        // bring back a deleted key. For example, suppose that compaction drops a put and the later deletion of its key.
        // `open` would skip the deletion, but load the unmarked copy of the put.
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

    /// Returns whether the record at `offset` of a segment is marked dead.
    pub(crate) fn is_dead(&self, segment: u32, offset: u32) -> bool {
        self.dead.get(&segment).is_some_and(|dead| dead.contains(offset))
    }

    /// Returns whether the log refuses all writes.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Returns whether a rewrite is in progress.
    pub fn is_rewriting(&self) -> bool {
        self.rewriting.is_some()
    }

    /// Returns the total bytes of the records that are not dead.
    pub fn live_bytes(&self) -> u64 {
        let active = self.active.as_ref().map_or(0, |active| active.segment.record_bytes());
        (self.sizes.record_bytes + active).saturating_sub(self.sizes.dead_bytes)
    }

    /// Returns the total bytes of all segments before compression. This includes buffered records, and files that wait
    /// for deletion.
    pub fn disk_bytes(&self) -> u64 {
        let active = self.active.as_ref().map_or(0, |active| active.segment.length());
        let outputs: u64 =
            self.rewriting.iter().flat_map(Rewriting::unplaced_outputs).map(|output| output.length()).sum();
        self.sizes.file_bytes + active + outputs
    }

    /// Returns the total bytes of the files that can be deleted after the next checkpoint.
    pub fn retired_bytes(&self) -> u64 {
        self.sizes.retired_bytes
    }

    /// Tells the log that a new checkpoint is durable. That checkpoint must list the segments from the latest sync.
    /// Deletes the files that only older checkpoints needed.
    pub fn checkpointed(&mut self) -> Result<(), DiskError> {
        self.release_files();
        while self.delete_file()? {}
        Ok(())
    }

    /// Works like [`Self::checkpointed`], but deletes nothing. A deletion can be slow, so the caller deletes the files
    /// one at a time with [`Self::delete_file`].
    pub fn release_files(&mut self) {
        for retired in self.retired.iter_mut().filter(|retired| retired.named == Named::NotNext) {
            retired.named = Named::No;
        }
        self.uncompressed.ready.extend(self.uncompressed.syncing.drain(..));
        self.leftovers.due.append(&mut self.leftovers.waiting);
        self.measure();
    }

    /// Deletes one unused file, and returns whether there was such a file. Its disk space stays in use as long as a
    /// reader's [`SegmentSet`] still refers to the segment.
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
            let segment = log.retired.remove(position).segment;
            segment.deleted();
            log.loose.remove(&segment.id());
            log.renew_view();
            Ok(true)
        })
    }

    /// Removes an unused file. If the file is still open, its removal is retried after the next checkpoint.
    pub(super) fn remove_file(&mut self, path: String) -> Result<(), DiskError> {
        if !is_removed(&path, self.disk.remove(&path))? {
            self.leftovers.waiting.push(path);
        }
        Ok(())
    }

    /// Runs `operation` unless an earlier operation has failed. After a failed write or sync, the contents of the files are
    /// unknown, so the first error is final.
    pub(super) fn guarded<T>(
        &mut self,
        operation: impl FnOnce(&mut Self) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        if self.has_failed {
            let source = io::Error::other("nothing more is written after the disk failed");
            return Err(DiskError::io(&self.directory, source));
        }
        let outcome = operation(self);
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
        self.view = SegmentSet::new(&self.directory, self.ordered().cloned().collect(), retired);
        self.measure();
    }

    pub(super) fn create_segment(&mut self) -> Result<Arc<Segment>, DiskError> {
        let id = self.next_id;
        self.next_id = id.checked_add(1).expect("fewer than 2^32 segments");
        self.names_changed = true;
        Segment::create(&self.disk, &self.directory, id)
    }

    fn append_record(
        &mut self,
        revision: Revision,
        deletion: bool,
        key_value: &[u8],
        author: &[u8],
    ) -> Result<Location, DiskError> {
        assert!(revision > self.last, "revision {revision:?} comes after {:?}", self.last);
        let fields = key_fields(deletion, key_value).expect("a payload is an encoded mvccpb.KeyValue");
        let author_bytes = author_bytes(author);
        let length = (RECORD_OVERHEAD + usize::from(author_bytes) + key_value.len()) as u64;

        let is_full = self.active.as_ref().is_some_and(|active| {
            active.segment.record_bytes() > 0
                && self.config.begins_segment(active.segment.records_end(), revision, length)
        });
        if is_full {
            self.seal_active()?;
        }
        if self.active.is_none() {
            let segment = self.create_segment()?;
            self.dead.insert(segment.id(), Arc::default());
            self.active = Some(Active { segment, synced_length: 0 });
            self.renew_view();
        }

        let active = self.active.as_mut().expect("an active segment was made above");
        let (offset, length) = active.segment.append(revision.main, |buffer, footer| {
            let length = encode(buffer, revision, deletion, key_value, author);
            footer.push(revision, deletion, &fields, length, author_bytes);
            length
        });
        self.last = revision;

        if active.segment.buffered() >= self.config.buffer_bytes {
            active.segment.flush()?;
        }
        Ok(Location { segment: active.segment.id(), offset, length, author_bytes })
    }

    /// Seals the active segment. The next record starts a new segment.
    pub(super) fn seal_active(&mut self) -> Result<(), DiskError> {
        if let Some(active) = self.active.take() {
            let sealed = active.segment.seal_growing();
            self.sealed.push(active.segment.clone());
            self.unsynced.push(active.segment);
            self.measure();
            sealed?;
        }
        Ok(())
    }

    fn begin_sync_all(&mut self) -> Result<Syncing, DiskError> {
        let mut files = std::mem::take(&mut self.unsynced);
        self.uncompressed.syncing.extend(files.iter().map(|segment| segment.id()));
        if let Some(active) = &mut self.active {
            active.segment.flush()?;
            if active.synced_length != active.segment.length() {
                active.synced_length = active.segment.length();
                files.push(active.segment.clone());
            }
        }
        let names = std::mem::take(&mut self.names_changed).then(|| (self.disk.clone(), self.directory.clone()));

        // The checkpoint that follows this sync will not list any segment that a rewrite has already replaced.
        for retired in self.retired.iter_mut().filter(|retired| retired.named == Named::Yes) {
            retired.named = Named::NotNext;
        }

        let dead = |segment: &Segment| self.dead.get(&segment.id()).cloned().unwrap_or_default();
        let references = self.ordered().map(|segment| (segment.listing_reference(), dead(segment))).collect();
        Ok(Syncing { files, names, references })
    }

    /// Returns the segments like [`Self::sync`], but without the active one's list of records. Makes nothing durable.
    pub fn references(&self) -> Vec<SegmentRef> {
        self.ordered().map(|segment| self.reference_of(segment)).collect()
    }

    /// Returns the entry that a checkpoint would hold for this segment if the checkpoint were written now.
    pub(super) fn reference_of(&self, segment: &Segment) -> SegmentRef {
        let dead_offsets = self.dead.get(&segment.id()).map(|dead| dead.encode()).unwrap_or_default();
        SegmentRef { dead_offsets, ..segment.reference() }
    }

    /// Recomputes the sums. It must be called whenever the list of segments changes.
    pub(super) fn measure(&mut self) {
        let (mut retired_bytes, mut free_bytes) = (0, 0);
        for retired in &self.retired {
            *(if retired.named == Named::No { &mut free_bytes } else { &mut retired_bytes }) +=
                retired.segment.length();
        }

        let files = self.sealed.iter().chain(self.retired.iter().map(|retired| &retired.segment));
        self.sizes = Sizes {
            saved_bytes: files.map(|segment| segment.saved_bytes()).sum(),
            record_bytes: self.sealed.iter().map(|segment| segment.record_bytes()).sum(),
            file_bytes: self.sealed.iter().map(|segment| segment.length()).sum::<u64>() + retired_bytes + free_bytes,
            retired_bytes,
            dead_bytes: self.ordered().map(|segment| self.dead_bytes_of(segment)).sum(),
        };
    }
}
