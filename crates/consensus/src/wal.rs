//! The write-ahead log: stores Raft's entries and hard state in segment files of a fixed size.
//!
//! [`Wal`] creates, orders and recycles the segments in one directory. It does not interpret entries, and the node decides
//! when old entries may be removed. The file format is in docs/formats-wal.md.
//!
//! Three invariants let recovery distinguish a crash from damage:
//!
//! - Every append is one frame, and is synced before the next frame is written. So a corrupt frame that is followed by a valid
//!   frame is damage, never a torn write.
//! - A segment gets its name only after its header is durable.
//! - After a failed write or sync, the log writes nothing more.

mod format;
mod held;
mod reader;
mod recovery;
#[cfg(test)]
mod tests;

use crate::api::{HardState, Persist, SnapshotPoint};
use bytes::Bytes;
use format::{END_MARK_NUMBER, FIRST_FRAME_OFFSET, FRAME_ALIGNMENT, FRAME_HEADER_BYTES, Frame, Record, SegmentHeader};
use held::Held;
use quorate_proto::quoratepb::LogEntry;
use quorate_store::error::DiskError;
use quorate_store::storage::disk::{Disk, DiskFile};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::io;
use std::sync::Arc;

pub use format::FORMAT_VERSION;
pub use reader::LogReader;
pub(crate) use recovery::read_fragments;

/// Raft's type number for a normal entry (`EntryNormal`).
pub(crate) const NORMAL_ENTRY: u32 = 0;
/// Maximum number of spare segment files that are kept for reuse.
pub const SPARES_MAX: usize = 2;
/// The most bytes in one write. It is small on purpose. Linux caches the data of one write as one unit (a folio), and a later small
/// write into a folio dirties all of it, also once the file is reused. With 1 MiB, each append would take a third more CPU time.
const WRITE_BYTES_MAX: usize = 64 << 10;
/// The frame buffer is freed after a write if its capacity exceeds this many bytes.
const BUFFER_BYTES_MAX: usize = 8 << 20;

/// Lowest value that [`Wal::next_incarnation`] returns. An incarnation number identifies one start of a member, and
/// must grow with each start, even across an upgrade. Releases with log format version 1 use the wall-clock time in
/// nanoseconds as that number, so this base is higher than any such time.
const INCARNATION_BASE: u64 = 1 << 63;

/// Settings of the write-ahead log.
#[derive(Clone, Copy, Debug)]
pub struct WalConfig {
    /// Length of a segment file, in bytes. A frame that is too large even for an empty segment gets a longer segment of
    /// its own.
    pub segment_bytes: u64,
    /// Whether to fsync every frame. Without fsync, a power cut may lose acknowledged writes, which is acceptable only
    /// for tests and disposable clusters.
    pub sync: bool,
    /// Whether to keep a preallocated spare file ready to become the next segment. Turning this off saves the space of
    /// the spare files, which helps on a nearly full disk.
    pub keeps_spares: bool,
    /// Seed for generating the segments' marks. A mark is a random number with which every frame of one segment starts.
    ///
    /// Outside of tests, the seed must be random and secret. A client that knew a mark could write values that recovery
    /// would mistake for frames.
    pub mark_seed: u64,
}

/// The cluster and member that a log belongs to. Opening the log of another cluster or member fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// Id of the cluster.
    pub cluster_id: u64,
    /// Id of the member.
    pub member_id: u64,
}

/// The contents of a log at the time it was opened.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recovered {
    /// The newest hard state.
    pub hard_state: HardState,
    /// The entries after `start`, without gaps.
    pub entries: Vec<LogEntry>,
    /// The position just before the first of `entries`. `start.conf_state` (the membership) is set only if the log
    /// starts at a snapshot.
    pub start: SnapshotPoint,
    /// Whether the log was closed by [`Wal::mark_clean`], with nothing written since.
    pub clean: bool,
}

impl Recovered {
    /// Returns the last entry's index and term, or those of `start` if there are no entries.
    fn last(&self) -> EntryId {
        match self.entries.last() {
            Some(entry) => EntryId { index: entry.index, term: entry.term },
            None => EntryId { index: self.start.index, term: self.start.term },
        }
    }

    /// Returns the term at `index`, which may be the index of `start`. Returns `None` if the index is outside the log.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        match index.checked_sub(self.start.index)?.checked_sub(1) {
            None => Some(self.start.term),
            Some(position) => self.entries.get(position as usize).map(|entry| entry.term),
        }
    }

    /// Returns the index and the commands of each entry that has commands.
    pub fn batches(&self) -> Vec<(u64, Bytes)> {
        self.entries.iter().filter_map(|entry| Some((entry.index, batch_of(entry)?))).collect()
    }

    /// Checks that no entries are missing between `applied_index`, the store's last applied entry, and the start of
    /// this log. An error means that files are missing.
    pub fn check(&self, directory: &str, applied_index: u64) -> Result<(), DiskError> {
        if self.start.index > applied_index {
            let what = format!(
                "the log begins behind entry {}, but the store has applied {applied_index} only: entries are missing",
                self.start.index
            );
            return Err(DiskError::corrupt(directory, 0, what));
        }
        Ok(())
    }

    /// Returns the entries after the recorded commit index. This member cannot tell whether they are committed. The
    /// cluster may have committed them and answered the clients before this member recorded a newer commit index.
    pub fn undecided(&self) -> &[LogEntry] {
        let decided = self.hard_state.commit.saturating_sub(self.start.index);
        self.entries.get(usize::try_from(decided).unwrap_or(usize::MAX)..).unwrap_or_default()
    }

    /// Runs [`Self::check`], and also checks that the log contains the store's last applied entry. `applied` is that
    /// entry's index and term.
    ///
    /// `received_index` is the index of a snapshot that the store installed from another member. If the store has
    /// applied nothing after that snapshot, the log may lack the entry, and this is not an error.
    pub fn check_contains_applied(
        &self,
        directory: &str,
        applied: (u64, u64),
        received_index: u64,
    ) -> Result<(), DiskError> {
        self.check(directory, applied.0)?;
        let found = self.term_at(applied.0);
        if found == Some(applied.1) || received_index == applied.0 {
            return Ok(());
        }

        let last = self.start.index + self.entries.len() as u64;
        let what = match found {
            None => format!(
                "the log ends at entry {last}, but the store has applied {}: its newest part is missing",
                applied.0
            ),
            Some(term) => format!(
                "entry {} is of term {term}, but the store has applied one of term {}: they are not of the same member",
                applied.0, applied.1
            ),
        };
        Err(DiskError::corrupt(directory, 0, what))
    }
}

/// Returns the encoded commands of an entry, unless it is empty or changes the members.
pub(crate) fn batch_of(entry: &LogEntry) -> Option<Bytes> {
    (entry.entry_type == NORMAL_ENTRY && !entry.data.is_empty()).then(|| entry.data.clone())
}

/// The index and term that identify a log entry.
#[derive(Clone, Copy)]
struct EntryId {
    index: u64,
    term: u64,
}

/// An unused file that can become a segment.
struct Spare {
    name: String,
    file_bytes: u64,
}

/// A segment that receives no more frames.
#[derive(Clone, Copy, Debug)]
struct Sealed {
    sequence: u64,
    file_bytes: u64,
    /// Highest index of an entry in the segment. It is 0 if the segment has no entries, or a snapshot has replaced them.
    index_max: u64,
}

/// The segment that receives new frames.
struct Active {
    sequence: u64,
    file: Arc<dyn DiskFile>,
    file_bytes: u64,
    /// File offset of the next frame.
    offset: u64,
    index_max: u64,
    /// The random number (mark) that starts each frame of the segment. It is `None` for a segment of format version 1,
    /// which has no mark. Such a segment is not appended to: the next write starts a new one.
    mark: Option<u64>,
}

impl Active {
    /// Returns whether the segment has no frame yet.
    fn is_empty(&self) -> bool {
        self.offset == FIRST_FRAME_OFFSET
    }
}

/// An open log.
pub struct Wal {
    disk: Arc<dyn Disk>,
    directory: String,
    config: WalConfig,
    identity: Identity,
    /// The sealed segments, oldest first.
    sealed: Vec<Sealed>,
    active: Active,
    spares: Vec<Spare>,
    held: Held,
    next_frame: u64,
    marks: StdRng,
    hard_state: HardState,
    /// The last entry, or the position at which the log starts if it has no entries.
    last: EntryId,
    buffer: Vec<u8>,
    /// Whether a write or sync has failed, after which the log refuses all writes.
    poisoned: bool,
    written_bytes: u64,
}

impl Wal {
    /// Returns the identity stored in a directory's log, or `None` if there is no log yet. A restarting member takes its
    /// ids from here.
    pub fn identity_of(disk: &dyn Disk, directory: &str) -> Result<Option<Identity>, DiskError> {
        recovery::identity_of(disk, directory)
    }

    /// Reads a directory's log without opening it for appends. Returns `None` if there is no log.
    ///
    /// Despite its name, this function writes: it runs crash recovery, which rewrites the last frame and cuts off an
    /// incomplete write after it. To leave the files untouched, pass a `disk` that silently discards writes.
    pub fn read(disk: &dyn Disk, directory: &str) -> Result<Option<(Identity, Recovered)>, DiskError> {
        let Some(identity) = Self::identity_of(disk, directory)? else { return Ok(None) };
        Ok(Some((identity, recovery::recover(disk, directory, identity)?.recovered)))
    }

    /// Reads as much of a damaged log as possible. `applied_index` is the store's last applied entry.
    ///
    /// The returned error describes the damage. It is `None` if the log is intact, or if the store has already applied
    /// all entries of the damaged segments.
    ///
    /// Run a member with a salvaged log only if the rest of its cluster is gone. The other members rely on the entries
    /// and votes that this member has acknowledged, and the salvaged log may lack some of them.
    pub fn salvage(disk: &dyn Disk, directory: &str, applied_index: u64) -> (Identity, Recovered, Option<DiskError>) {
        match Self::identity_of(disk, directory) {
            Ok(identity) => {
                let identity = identity.unwrap_or_default();
                let salvaged = recovery::salvage(disk, directory, identity, applied_index);
                let loss = salvaged.damage.filter(|_| salvaged.first_sequence.is_none());
                (identity, salvaged.recovered, loss)
            }
            Err(damage) => (Identity::default(), Recovered::default(), Some(damage)),
        }
    }

    /// Opens the log like [`Self::open`], but tolerates damage in old segments whose entries the store has already
    /// applied. `applied_index` is the store's last applied entry.
    ///
    /// Deletes such damaged segments. The `Option<DiskError>` in the result then describes the damage.
    pub fn open_for_store(
        disk: Arc<dyn Disk>,
        directory: &str,
        config: WalConfig,
        identity: Identity,
        applied_index: u64,
    ) -> Result<(Self, Recovered, Option<DiskError>), DiskError> {
        let mut damage = None;
        let mut opened = Self::open(disk.clone(), directory, config, identity);
        if let Err(DiskError::Corrupt { .. }) = opened {
            damage = Self::delete_damaged_segments(&*disk, directory, identity, applied_index)?;
            opened = Self::open(disk, directory, config, identity);
        }
        opened.map(|(wal, recovered)| (wal, recovered, damage))
    }

    /// Deletes the damaged segments and all older ones, if the store has already applied all their entries.
    /// `applied_index` is the store's last applied entry.
    ///
    /// Returns:
    /// - `Ok(None)` if the log has no damage.
    /// - `Ok(Some(damage))` if the segments were deleted.
    /// - `Err(damage)` if the store still needs one of the segments. Nothing is deleted then.
    fn delete_damaged_segments(
        disk: &dyn Disk,
        directory: &str,
        identity: Identity,
        applied_index: u64,
    ) -> Result<Option<DiskError>, DiskError> {
        let salvaged = recovery::salvage(disk, directory, identity, applied_index);
        let Some(damage) = salvaged.damage else { return Ok(None) };
        let Some(first) = salvaged.first_sequence else { return Err(damage) };

        for sequence in recovery::sequences(disk, directory)?.into_iter().filter(|&sequence| sequence < first) {
            // Sync each removal before the next, so that a crash leaves no gap between segments.
            let removed = disk.remove(&segment_path(directory, sequence)).and_then(|()| disk.sync_dir(directory));
            removed.map_err(|error| DiskError::io(segment_path(directory, sequence), error))?;
        }
        Ok(Some(damage))
    }

    /// Opens a directory's log, or creates a log if the directory has none. If a crash left an incomplete write at the end of
    /// the log, removes that write from the disk.
    ///
    /// Fails if the log is damaged, has an unknown format version, or belongs to another member or cluster.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &str,
        config: WalConfig,
        identity: Identity,
    ) -> Result<(Self, Recovered), DiskError> {
        assert!(
            config.segment_bytes >= FIRST_FRAME_OFFSET + FRAME_HEADER_BYTES as u64,
            "a segment of {} bytes has no room for a frame",
            config.segment_bytes
        );

        disk.create_directory(directory).map_err(|error| DiskError::io(directory, error))?;
        let found = recovery::recover(&*disk, directory, identity)?;
        let mut spares = found.spares;
        let mut marks = StdRng::seed_from_u64(config.mark_seed);
        let made = match found.active {
            Some(active) => Ok(active),
            None => {
                let mark = Some(marks.next_u64());
                let file_bytes = config.segment_bytes;
                let header = SegmentHeader { identity, sequence: 1, first_frame: 1, file_bytes, mark };
                make_segment(&*disk, directory, &mut spares, &header, Preallocation::Zeros)
            }
        };
        let active = made.map_err(|error| DiskError::io(directory, error))?;

        let held = Held::find(&*disk, directory)?;
        let mut wal = Self {
            disk,
            directory: directory.to_owned(),
            config,
            identity,
            sealed: found.sealed,
            active,
            spares,
            held,
            next_frame: found.next_frame,
            marks,
            hard_state: found.recovered.hard_state,
            last: found.recovered.last(),
            buffer: Vec::new(),
            poisoned: false,
            written_bytes: 0,
        };
        wal.keep_spares().map_err(|error| DiskError::io(directory, error))?;
        Ok((wal, found.recovered))
    }

    /// Makes all of `persists` durable, in order, with one write and one sync. After an error the log refuses all
    /// writes, because the contents of the disk are unknown.
    pub fn append(&mut self, persists: &[Persist]) -> Result<(), DiskError> {
        if persists.is_empty() {
            return Ok(());
        }

        let mut records = Vec::new();
        for persist in persists {
            if let Some(point) = &persist.snapshot {
                records.push(Record::Snapshot(point.clone()));
            }
            if let Some(hard_state) = persist.hard_state {
                records.push(Record::HardState(hard_state));
            }
            records.extend(persist.entries.iter().map(Record::Entry));
        }
        self.write(&records)
    }

    /// Returns the incarnation number, which identifies this start of the member and grows with each start.
    ///
    /// The number is derived from the count of all frames ever written to this log. This function writes one more
    /// frame, so that the next start gets a higher number even if nothing else is written.
    pub fn next_incarnation(&mut self) -> Result<u64, DiskError> {
        let number = INCARNATION_BASE + self.next_frame;
        self.write(&[Record::HardState(self.hard_state)])?;
        Ok(number)
    }

    /// Writes a record that marks a clean shutdown. Recovery reports it in [`Recovered::clean`].
    pub fn mark_clean(&mut self) -> Result<(), DiskError> {
        self.write(&[Record::Clean])
    }

    /// Removes the oldest segments from the log, as long as they have no entry after `up_to`. Each file is kept for a
    /// backup (see [`Self::hold`]), kept as a spare for reuse, or deleted.
    pub fn truncate(&mut self, up_to: u64) -> Result<(), DiskError> {
        self.check_usable()?;
        // Remove nothing while the active segment is empty. Until its first frame is written, only the old segments
        // hold Raft's hard state and the last entry's index and term, which recovery needs.
        while !self.active.is_empty()
            && let Some(&oldest) = self.sealed.first()
            && oldest.index_max <= up_to
        {
            let result = self.retire(oldest);
            self.poison_on_error(oldest.sequence, result)?;
            self.sealed.remove(0);
        }
        Ok(())
    }

    /// Tells [`Self::truncate`] which old segments to keep on disk, because a continuous backup still has to read them
    /// with a [`LogReader`]. A segment is kept if it has entries at or after the index `from`. When the kept segments
    /// exceed `bytes_max` in total, the oldest are deleted. With a `from` of `u64::MAX`, no segment is kept.
    pub fn hold(&mut self, from: u64, bytes_max: u64) -> Result<(), DiskError> {
        self.check_usable()?;
        let result = self.held.set_limits(&*self.disk, &self.directory, from, bytes_max);
        result.map_err(|error| DiskError::io(&self.directory, error))
    }

    /// Returns the total size of the old segments that are kept only for a continuous backup, in bytes.
    pub fn held_bytes(&self) -> u64 {
        self.held.bytes()
    }

    /// Returns the number of bytes appended since the log was opened.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Returns the disk space that the log takes, in bytes. This includes the unused files that are kept for future
    /// segments, and the old segments that are kept for a backup.
    pub fn disk_bytes(&self) -> u64 {
        let sealed: u64 = self.sealed.iter().map(|sealed| sealed.file_bytes).sum();
        let spares: u64 = self.spares.iter().map(|spare| spare.file_bytes).sum();
        sealed + spares + self.held.bytes() + self.active.file_bytes
    }

    fn check_usable(&self) -> Result<(), DiskError> {
        if self.poisoned {
            let error = io::Error::other("an earlier write to the log failed; nothing is written any more");
            return Err(DiskError::io(segment_path(&self.directory, self.active.sequence), error));
        }
        Ok(())
    }

    fn poison_on_error<T>(&mut self, sequence: u64, result: io::Result<T>) -> Result<T, DiskError> {
        result.map_err(|error| {
            self.poisoned = true;
            DiskError::io(segment_path(&self.directory, sequence), error)
        })
    }

    /// Writes `records` as one frame and syncs it. Starts a new segment first if the active one has no room.
    fn write(&mut self, records: &[Record<&LogEntry>]) -> Result<(), DiskError> {
        self.check_usable()?;
        self.check_order(records);

        let body_bytes: usize = records.iter().map(Record::encoded_bytes).sum();
        // The first frame of a segment repeats two things: the index and term of the last entry, and Raft's hard state.
        // With these, recovery can start at this segment once the older ones are gone.
        let opening =
            [Record::Position { index: self.last.index, term: self.last.term }, Record::HardState(self.hard_state)];
        let opening_bytes: usize = opening.iter().map(Record::encoded_bytes).sum();

        let offered = if self.active.is_empty() { opening_bytes } else { 0 };
        let fits = self.active.offset + space_needed(offered + body_bytes) <= self.active.file_bytes;
        let mark = match self.active.mark.filter(|_| fits) {
            Some(mark) => mark,
            None => {
                let next = self.active.sequence + 1;
                let result = self.rotate(FIRST_FRAME_OFFSET + space_needed(opening_bytes + body_bytes));
                self.poison_on_error(next, result)?
            }
        };

        let opening = if self.active.is_empty() { &opening[..] } else { &[] };
        let frame = Frame { mark, offset: self.active.offset, number: self.next_frame };
        format::encode_frame(&mut self.buffer, frame, opening.iter().chain(records));
        debug_assert!(
            self.active.offset + self.buffer.len() as u64 <= self.active.file_bytes,
            "the frame must fit into the active segment"
        );
        let mut pieces = self.buffer.chunks(WRITE_BYTES_MAX).zip((self.active.offset..).step_by(WRITE_BYTES_MAX));
        let result =
            pieces.try_for_each(|(piece, offset)| self.active.file.write_at(piece, offset)).and_then(|()| self.sync());
        self.poison_on_error(self.active.sequence, result)?;

        self.active.offset += self.buffer.len() as u64;
        self.written_bytes += self.buffer.len() as u64;
        self.next_frame += 1;
        self.track_written(records);
        if self.buffer.capacity() > BUFFER_BYTES_MAX {
            self.buffer = Vec::new();
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        if self.config.sync { self.active.file.sync() } else { Ok(()) }
    }

    /// Asserts that no entry leaves a gap in the log: each entry either comes right after the last one, or overwrites
    /// an earlier index. Recovery would refuse a log with a gap.
    fn check_order(&self, records: &[Record<&LogEntry>]) {
        let mut last_index = self.last.index;
        for record in records {
            match record {
                Record::Entry(entry) => {
                    assert!(entry.index > 0, "entry 0 does not exist");
                    assert!(entry.index <= last_index + 1, "entry {} leaves a gap behind {}", entry.index, last_index);
                    last_index = entry.index;
                }
                Record::Snapshot(point) => last_index = point.index,
                Record::HardState(_) | Record::Position { .. } | Record::Clean => {}
            }
        }
    }

    /// Updates the state in memory after `records` were written.
    fn track_written(&mut self, records: &[Record<&LogEntry>]) {
        for record in records {
            match record {
                Record::Entry(entry) => {
                    self.last = EntryId { index: entry.index, term: entry.term };
                    self.active.index_max = self.active.index_max.max(entry.index);
                }
                Record::Snapshot(point) => {
                    self.last = EntryId { index: point.index, term: point.term };
                    for sealed in &mut self.sealed {
                        sealed.index_max = 0;
                    }
                }
                Record::HardState(hard_state) => self.hard_state = *hard_state,
                Record::Position { .. } | Record::Clean => {}
            }
        }
    }

    /// Seals the active segment and starts a new one of at least `needed` bytes. Returns the new segment's mark, the
    /// random number with which each of its frames starts.
    fn rotate(&mut self, needed: u64) -> io::Result<u64> {
        let sequence = self.active.sequence + 1;
        let file_bytes = self.config.segment_bytes.max(needed);
        let mark = self.marks.next_u64();
        let header = SegmentHeader {
            identity: self.identity,
            sequence,
            first_frame: self.next_frame,
            file_bytes,
            mark: Some(mark),
        };
        let active = make_segment(&*self.disk, &self.directory, &mut self.spares, &header, Preallocation::Length)?;

        let full = std::mem::replace(&mut self.active, active);
        if let Some(mark) = full.mark {
            // End the old segment with an empty frame that means "another segment follows". If the new segment's file
            // is ever lost, this frame lets recovery notice the loss. The frame needs no sync, because no data is lost
            // if a crash removes it.
            format::encode_frame(
                &mut self.buffer,
                Frame { mark, offset: full.offset, number: END_MARK_NUMBER },
                [].iter(),
            );
            if full.offset + self.buffer.len() as u64 <= full.file_bytes {
                full.file.write_at(&self.buffer, full.offset)?;
            }
        }
        self.sealed.push(Sealed { sequence: full.sequence, file_bytes: full.file_bytes, index_max: full.index_max });
        Ok(mark)
    }

    /// Removes the oldest segment from the log, and syncs the directory. Without the sync, a crash could undo this removal
    /// but keep a later one, which would leave a gap between segments.
    fn retire(&mut self, oldest: Sealed) -> io::Result<()> {
        let path = segment_path(&self.directory, oldest.sequence);
        if self.held.wants(&oldest) {
            self.held.keep(&*self.disk, &self.directory, &path, oldest)?;
        } else if self.spares.len() < self.spares_max() && oldest.file_bytes == self.config.segment_bytes {
            let name = spare_name(oldest.sequence);
            self.disk.rename(&path, &format!("{}/{name}", self.directory))?;
            // If a crash left a spare file with the same name, the rename has overwritten it. List the name only once.
            self.spares.retain(|spare| spare.name != name);
            self.spares.push(Spare { name, file_bytes: oldest.file_bytes });
        } else {
            self.disk.remove(&path)?;
        }
        self.disk.sync_dir(&self.directory)
    }

    fn spares_max(&self) -> usize {
        if self.config.keeps_spares { SPARES_MAX } else { 0 }
    }

    /// Tidies the spares, which are unused files that can become segments. Deletes those that exceed the allowed number
    /// or have the wrong length. If none is left and `keeps_spares` is set, creates one.
    fn keep_spares(&mut self) -> io::Result<()> {
        let segment_bytes = self.config.segment_bytes;
        let mut kept = Vec::new();
        for spare in std::mem::take(&mut self.spares) {
            if kept.len() < self.spares_max() && spare.file_bytes == segment_bytes {
                kept.push(spare);
            } else {
                self.disk.remove(&format!("{}/{}", self.directory, spare.name))?;
            }
        }

        if kept.is_empty() && self.config.keeps_spares {
            let name = spare_name(0);
            fill(&*self.disk.create(&format!("{}/{name}", self.directory))?, segment_bytes, Preallocation::Zeros)?;
            kept.push(Spare { name, file_bytes: segment_bytes });
        }
        self.spares = kept;
        Ok(())
    }
}

/// How a new segment file is extended to its full length.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Preallocation {
    /// The file is filled with zeros. Later writes then change no file metadata, which makes syncs twice as fast.
    Zeros,
    /// Only the file's length is set. This is used when an append needs a new segment and no spare file is ready, since
    /// writing zeros would delay that append.
    Length,
}

fn fill(file: &dyn DiskFile, length: u64, preallocation: Preallocation) -> io::Result<()> {
    match preallocation {
        Preallocation::Length => file.set_len(length)?,
        Preallocation::Zeros => {
            let zeros = vec![0; WRITE_BYTES_MAX.min(length as usize)];
            for offset in (0..length).step_by(WRITE_BYTES_MAX) {
                file.write_at(&zeros[..zeros.len().min((length - offset) as usize)], offset)?;
            }
        }
    }
    file.sync()
}

/// Creates a segment. Reuses one of the unused files in `spares` if it has the right length, and otherwise creates a
/// new file.
///
/// A crash cannot leave a segment with an invalid header, so recovery can treat an invalid header as damage. The order
/// of the steps ensures this: the header is synced before the file gets the segment's name, and the rename is synced
/// before any frame is written.
fn make_segment(
    disk: &dyn Disk,
    directory: &str,
    spares: &mut Vec<Spare>,
    header: &SegmentHeader,
    preallocation: Preallocation,
) -> io::Result<Active> {
    let &SegmentHeader { sequence, file_bytes, mark, .. } = header;
    let usable = spares.iter().position(|spare| spare.file_bytes == file_bytes);
    let spare = usable.map(|position| spares.remove(position).name);
    let (name, file) = match spare.map(|name| (disk.open(&format!("{directory}/{name}")), name)) {
        Some((Ok(file), name)) => (name, file),
        Some((Err(error), _)) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        // A spare holds no entries, so a new file can stand in for one that someone has removed.
        _ => {
            let name = spare_name(sequence);
            spares.retain(|spare| spare.name != name);
            let file = disk.create(&format!("{directory}/{name}"))?;
            fill(&*file, file_bytes, preallocation)?;
            (name, file)
        }
    };

    file.write_at(&header.encode(), 0)?;
    file.sync()?;
    disk.rename(&format!("{directory}/{name}"), &segment_path(directory, sequence))?;
    disk.sync_dir(directory)?;
    Ok(Active { sequence, file, file_bytes, offset: FIRST_FRAME_OFFSET, index_max: 0, mark })
}

/// Returns the space that a frame with this body needs in a segment, including room for the empty frame that `rotate`
/// writes at the end of a segment.
fn space_needed(body_bytes: usize) -> u64 {
    format::frame_bytes(body_bytes) + format::frame_bytes(0)
}

fn segment_path(directory: &str, sequence: u64) -> String {
    format!("{directory}/{sequence:016x}.wal")
}

/// Returns the name for a spare: an unused file that can become a segment. The name never looks like a segment's name.
/// `sequence` only makes it unique.
fn spare_name(sequence: u64) -> String {
    format!("{sequence:016x}.spare")
}

/// Returns the sequence number in a segment's file name, or `None` for any other name.
fn sequence_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal")?;
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?
}

const _: () = assert!(FIRST_FRAME_OFFSET.is_multiple_of(FRAME_ALIGNMENT));
