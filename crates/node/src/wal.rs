//! The write-ahead log: raft's entries and hard state, in segments of a fixed size.
//!
//! Owns the files of one folder, their order and their recycling. Does not own what entries mean, nor when old ones may
//! go. Format: docs/formats-wal.md. Invariants: every append is one frame, synced before the next one is written, so that
//! a broken frame with a valid one behind it is damage and never a crash; a segment gets its name only after its header
//! is durable; after a failed write or sync nothing is written again.

mod format;
mod held;
mod reader;
mod recovery;
#[cfg(test)]
mod tests;

use crate::api::{HardState, Persist, SnapshotPoint};
use format::{FIRST_FRAME_OFFSET, FRAME_ALIGNMENT, FRAME_HEADER_BYTES, Frame, Record, SUCCEEDED, SegmentHeader};
use held::Held;
use quorate_proto::quoratepb::LogEntry;
use quorate_store::disk::{Disk, DiskFile};
use quorate_store::error::DiskError;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::io;
use std::sync::Arc;

pub use format::FORMAT_VERSION;
pub use reader::LogReader;

/// Segments that are empty and kept for later, at the most.
pub const SPARES_MAX: usize = 2;
/// Zeros are written in pieces of this size, bytes. Linux keeps a piece in memory as one, and looks at all of it at every
/// small write into it later: with a mebibyte, writing and syncing a frame took a third more CPU.
const ZERO_CHUNK_BYTES: usize = 64 << 10;
/// A buffer that grew beyond this is given back, bytes.
const BUFFER_BYTES_MAX: usize = 8 << 20;

/// Releases that wrote the log's version 1 took the time of day in nanoseconds for a process's number: others may remember
/// such numbers, and this is above them all.
const LIVES_BEGIN: u64 = 1 << 63;

/// How the log writes.
#[derive(Clone, Copy, Debug)]
pub struct WalConfig {
    /// Length of a segment, bytes. A frame that is larger gets a segment of its own length.
    pub segment_bytes: u64,
    /// Whether to sync. Without, a power cut may lose what was acknowledged: for tests and throw-away clusters.
    pub sync: bool,
    /// Whether a segment is kept ready for when the newest one is full. Without, the disk has that room for other things.
    pub keeps_spares: bool,
    /// Grows the marks of segments. Must be random and secret outside of tests: a client that knew a mark could write values
    /// that look like frames.
    pub mark_seed: u64,
}

/// Whose log it is. A log of another cluster or member is refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster_id: u64,
    /// The member.
    pub member_id: u64,
}

/// What a log held when it was opened.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Recovered {
    /// The newest hard state.
    pub hard_state: HardState,
    /// The entries behind `start`, without gaps.
    pub entries: Vec<LogEntry>,
    /// The position that the log begins behind. The configuration is known only if it stems from a snapshot.
    pub start: SnapshotPoint,
    /// Whether the log was closed by [`Wal::mark_clean`], with nothing written since.
    pub clean: bool,
}

impl Recovered {
    /// Index and term of the last entry, or of the start.
    fn last(&self) -> (u64, u64) {
        self.entries.last().map_or((self.start.index, self.start.term), |entry| (entry.index, entry.term))
    }

    /// The term of an entry, or of the start; `None`: the log does not hold that index.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        match index.checked_sub(self.start.index)?.checked_sub(1) {
            None => Some(self.start.term),
            Some(position) => self.entries.get(position as usize).map(|entry| entry.term),
        }
    }

    /// Whether a store that has applied `applied_index` can go on with this log: an error says that files are missing.
    pub fn check(&self, folder: &str, applied_index: u64) -> Result<(), DiskError> {
        if self.start.index > applied_index {
            let what = format!(
                "the log begins behind entry {}, but the store has applied {applied_index} only: entries are missing",
                self.start.index
            );
            return Err(DiskError::corrupt(folder, 0, what));
        }
        Ok(())
    }

    /// The entries that this member did not know to be committed when it stopped, though others may have acknowledged them.
    pub fn undecided(&self) -> &[LogEntry] {
        let decided = self.hard_state.commit.saturating_sub(self.start.index);
        self.entries.get(usize::try_from(decided).unwrap_or(usize::MAX)..).unwrap_or_default()
    }

    /// Whether this is the whole log of a store that has applied this entry (index, term): like [`Self::check`], and it must
    /// hold that entry. Only a store that just came from another member (at `received_index`) may be ahead of its log.
    pub fn check_whole(&self, folder: &str, applied: (u64, u64), received_index: u64) -> Result<(), DiskError> {
        self.check(folder, applied.0)?;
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
        Err(DiskError::corrupt(folder, 0, what))
    }
}

/// A closed segment.
#[derive(Clone, Copy, Debug)]
struct Sealed {
    sequence: u64,
    file_bytes: u64,
    /// The highest index of an entry in it; 0: none that still counts.
    index_max: u64,
}

/// The segment that is written to.
struct Active {
    sequence: u64,
    file: Arc<dyn DiskFile>,
    file_bytes: u64,
    /// Where the next frame goes.
    offset: u64,
    index_max: u64,
    /// The mark that its frames begin with. `None`: the segment is of version 1, and the next write begins a new one.
    mark: Option<u64>,
}

impl Active {
    /// Whether it has no frame yet.
    fn is_empty(&self) -> bool {
        self.offset == FIRST_FRAME_OFFSET
    }
}

/// An open log.
pub struct Wal {
    disk: Arc<dyn Disk>,
    folder: String,
    config: WalConfig,
    identity: Identity,
    /// Oldest first.
    sealed: Vec<Sealed>,
    active: Active,
    /// Names and lengths of spare segments.
    spares: Vec<(String, u64)>,
    held: Held,
    next_frame: u64,
    marks: StdRng,
    hard_state: HardState,
    /// Index and term of the last entry, or of what the log begins behind.
    last: (u64, u64),
    buffer: Vec<u8>,
    poisoned: bool,
    written_bytes: u64,
}

impl Wal {
    /// Whose log a folder holds: a member that starts again is who its log says. `None`: there is no log yet.
    pub fn identity_of(disk: &dyn Disk, folder: &str) -> Result<Option<Identity>, DiskError> {
        recovery::identity_of(disk, folder)
    }

    /// Reads a folder's log without opening it for writing; `None`: there is none. On a disk that refuses to be changed
    /// nothing is, a torn tail included.
    pub fn read(disk: &dyn Disk, folder: &str) -> Result<Option<(Identity, Recovered)>, DiskError> {
        let Some(identity) = Self::identity_of(disk, folder)? else { return Ok(None) };
        Ok(Some((identity, recovery::recover(disk, folder, identity)?.recovered)))
    }

    /// What can be read of a damaged log, and, if anything is lost to a store that has applied `applied_index`, the damage. Only
    /// for a member whose cluster is gone.
    pub fn salvage(disk: &dyn Disk, folder: &str, applied_index: u64) -> (Identity, Recovered, Option<DiskError>) {
        match Self::identity_of(disk, folder) {
            Ok(identity) => {
                let identity = identity.unwrap_or_default();
                let salvaged = recovery::salvage(disk, folder, identity, applied_index);
                let loss = salvaged.damage.filter(|_| salvaged.first_sequence.is_none());
                (identity, salvaged.recovered, loss)
            }
            Err(damage) => (Identity::default(), Recovered::default(), Some(damage)),
        }
    }

    /// Like [`Self::open`], for a store that has applied `applied_index`: damaged segments of which it needs nothing are removed.
    /// Answers the damage, too.
    pub fn open_behind(
        disk: Arc<dyn Disk>,
        folder: &str,
        config: WalConfig,
        identity: Identity,
        applied_index: u64,
    ) -> Result<(Self, Recovered, Option<DiskError>), DiskError> {
        let mut damage = None;
        let mut opened = Self::open(disk.clone(), folder, config, identity);
        if let Err(DiskError::Corrupt { .. }) = opened {
            damage = Self::give_up_damaged(&*disk, folder, identity, applied_index)?;
            opened = Self::open(disk, folder, config, identity);
        }
        opened.map(|(wal, recovered)| (wal, recovered, damage))
    }

    /// Removes damaged segments, and those before them, if a store that has applied `applied_index` needs none of them. Answers
    /// the damage, or fails with it when something would be lost.
    fn give_up_damaged(
        disk: &dyn Disk,
        folder: &str,
        identity: Identity,
        applied_index: u64,
    ) -> Result<Option<DiskError>, DiskError> {
        let salvaged = recovery::salvage(disk, folder, identity, applied_index);
        let Some(damage) = salvaged.damage else { return Ok(None) };
        let Some(first) = salvaged.first_sequence else { return Err(damage) };
        for sequence in recovery::sequences(disk, folder)?.into_iter().filter(|&sequence| sequence < first) {
            // One after the other, so that no crash leaves a gap.
            let removed = disk.remove(&segment_path(folder, sequence)).and_then(|()| disk.sync_dir(folder));
            removed.map_err(|error| DiskError::io(segment_path(folder, sequence), error))?;
        }
        Ok(Some(damage))
    }

    /// Opens a folder's log, or makes one in an empty folder. A torn tail is cut off, durably.
    ///
    /// Fails when the log is damaged, of an unknown version, or somebody else's.
    pub fn open(
        disk: Arc<dyn Disk>,
        folder: &str,
        config: WalConfig,
        identity: Identity,
    ) -> Result<(Self, Recovered), DiskError> {
        assert!(
            config.segment_bytes >= FIRST_FRAME_OFFSET + FRAME_HEADER_BYTES as u64,
            "a segment of {} bytes has no room for a frame",
            config.segment_bytes
        );
        disk.create_folder(folder).map_err(|error| DiskError::io(folder, error))?;
        let found = recovery::recover(&*disk, folder, identity)?;
        let mut spares = found.spares;
        let mut marks = StdRng::seed_from_u64(config.mark_seed);
        let made = match found.active {
            Some(active) => Ok(active),
            None => {
                let mark = Some(marks.next_u64());
                let file_bytes = config.segment_bytes;
                let header = SegmentHeader { identity, sequence: 1, first_frame: 1, file_bytes, mark };
                make_segment(&*disk, folder, &mut spares, &header, Filling::Zeros)
            }
        };
        let active = made.map_err(|error| DiskError::io(folder, error))?;
        let held = Held::find(&*disk, folder)?;
        let mut wal = Self {
            disk,
            folder: folder.to_owned(),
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
        wal.keep_spares().map_err(|error| DiskError::io(folder, error))?;
        Ok((wal, found.recovered))
    }

    /// Makes all of `persists` durable with one write and one sync, in order. After an error the log refuses everything:
    /// what is on the disk is unknown.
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

    /// Notes durably that another process goes on with the log. Answers a number above that of every process before it, whatever
    /// the clock says.
    pub fn begin_life(&mut self) -> Result<u64, DiskError> {
        let number = LIVES_BEGIN + self.next_frame;
        self.write(&[Record::HardState(self.hard_state)])?;
        Ok(number)
    }

    /// Notes that everything is written and the process stops: the end of the log is then known to be its end.
    pub fn mark_clean(&mut self) -> Result<(), DiskError> {
        self.write(&[Record::Clean])
    }

    /// Gives up segments that hold nothing beyond `up_to`: they become spares, or go.
    pub fn truncate(&mut self, up_to: u64) -> Result<(), DiskError> {
        self.check_usable()?;
        // An empty segment does not stand for itself yet.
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

    /// Keeps entries from `from` on for [`LogReader`] when the log needs them no more, in up to `bytes_max` of files. `u64::MAX`: none.
    pub fn hold(&mut self, from: u64, bytes_max: u64) -> Result<(), DiskError> {
        self.check_usable()?;
        let result = self.held.want(&*self.disk, &self.folder, from, bytes_max);
        result.map_err(|error| DiskError::io(&self.folder, error))
    }

    /// What of the disk is held, bytes.
    pub fn held_bytes(&self) -> u64 {
        self.held.bytes()
    }

    /// What was appended since this log was opened, bytes.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// What the log takes of the disk, spare and held segments included, bytes.
    pub fn disk_bytes(&self) -> u64 {
        let sealed: u64 = self.sealed.iter().map(|sealed| sealed.file_bytes).sum();
        let spares: u64 = self.spares.iter().map(|(_, file_bytes)| file_bytes).sum();
        sealed + spares + self.held.bytes() + self.active.file_bytes
    }

    fn check_usable(&self) -> Result<(), DiskError> {
        if self.poisoned {
            let error = io::Error::other("an earlier write to the log failed; nothing is written any more");
            return Err(DiskError::io(segment_path(&self.folder, self.active.sequence), error));
        }
        Ok(())
    }

    fn poison_on_error<T>(&mut self, sequence: u64, result: io::Result<T>) -> Result<T, DiskError> {
        result.map_err(|error| {
            self.poisoned = true;
            DiskError::io(segment_path(&self.folder, sequence), error)
        })
    }

    fn write(&mut self, records: &[Record<&LogEntry>]) -> Result<(), DiskError> {
        self.check_usable()?;
        self.check_order(records);
        let body_bytes: usize = records.iter().map(Record::encoded_bytes).sum();
        // What a reader must know that begins at this segment, because the older ones are gone.
        let opening = [Record::Position { index: self.last.0, term: self.last.1 }, Record::HardState(self.hard_state)];
        let opening_bytes: usize = opening.iter().map(Record::encoded_bytes).sum();
        let offered = if self.active.is_empty() { opening_bytes } else { 0 };
        let has_room = self.active.offset + room_for(offered + body_bytes) <= self.active.file_bytes;
        let mark = match self.active.mark.filter(|_| has_room) {
            Some(mark) => mark,
            None => {
                let next = self.active.sequence + 1;
                let result = self.rotate(FIRST_FRAME_OFFSET + room_for(opening_bytes + body_bytes));
                self.poison_on_error(next, result)?
            }
        };
        let opening = if self.active.is_empty() { &opening[..] } else { &[] };
        let frame = Frame { mark, offset: self.active.offset, number: self.next_frame };
        format::encode_frame(&mut self.buffer, frame, opening.iter().chain(records));
        let result = self.active.file.write_at(&self.buffer, self.active.offset).and_then(|()| self.sync());
        self.poison_on_error(self.active.sequence, result)?;
        self.active.offset += self.buffer.len() as u64;
        self.written_bytes += self.buffer.len() as u64;
        self.next_frame += 1;
        self.note(records);
        if self.buffer.capacity() > BUFFER_BYTES_MAX {
            self.buffer = Vec::new();
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        if self.config.sync { self.active.file.sync() } else { Ok(()) }
    }

    /// Entries follow what is there or replace its end, and never skip: else a reader would refuse the log.
    fn check_order(&self, records: &[Record<&LogEntry>]) {
        let mut last = self.last;
        for record in records {
            match record {
                Record::Entry(entry) => {
                    assert!(entry.index > 0, "entry 0 does not exist");
                    assert!(entry.index <= last.0 + 1, "entry {} leaves a gap behind {}", entry.index, last.0);
                    last = (entry.index, entry.term);
                }
                Record::Snapshot(point) => last = (point.index, point.term),
                Record::HardState(_) | Record::Position { .. } | Record::Clean => {}
            }
        }
    }

    fn note(&mut self, records: &[Record<&LogEntry>]) {
        for record in records {
            match record {
                Record::Entry(entry) => {
                    self.last = (entry.index, entry.term);
                    self.active.index_max = self.active.index_max.max(entry.index);
                }
                Record::Snapshot(point) => {
                    self.last = (point.index, point.term);
                    for sealed in &mut self.sealed {
                        sealed.index_max = 0;
                    }
                }
                Record::HardState(hard_state) => self.hard_state = *hard_state,
                Record::Position { .. } | Record::Clean => {}
            }
        }
    }

    /// Goes on in a new segment with room for `needed` bytes; answers its mark.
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
        let active = make_segment(&*self.disk, &self.folder, &mut self.spares, &header, Filling::Length)?;
        let full = std::mem::replace(&mut self.active, active);
        if let Some(mark) = full.mark {
            // Nobody waits for the end mark: without it a lost segment is only harder to notice.
            format::encode_frame(&mut self.buffer, Frame { mark, offset: full.offset, number: SUCCEEDED }, [].iter());
            if full.offset + self.buffer.len() as u64 <= full.file_bytes {
                full.file.write_at(&self.buffer, full.offset)?;
            }
        }
        self.sealed.push(Sealed { sequence: full.sequence, file_bytes: full.file_bytes, index_max: full.index_max });
        Ok(mark)
    }

    /// Takes the oldest segment out of the log. Its name is durably gone before the next one's goes, so that no crash
    /// leaves a gap.
    fn retire(&mut self, oldest: Sealed) -> io::Result<()> {
        let path = segment_path(&self.folder, oldest.sequence);
        if self.held.wants(&oldest) {
            self.held.take(&*self.disk, &self.folder, &path, oldest)?;
        } else if self.spares.len() < self.spares_max() && oldest.file_bytes == self.config.segment_bytes {
            let spare = spare_name(oldest.sequence);
            self.disk.rename(&path, &format!("{}/{spare}", self.folder))?;
            // A crash may have left a spare of this name, which is replaced.
            self.spares.retain(|(name, _)| *name != spare);
            self.spares.push((spare, oldest.file_bytes));
        } else {
            self.disk.remove(&path)?;
        }
        self.disk.sync_dir(&self.folder)
    }

    fn spares_max(&self) -> usize {
        if self.config.keeps_spares { SPARES_MAX } else { 0 }
    }

    /// Has one spare ready at least, of the right length, and not more than are of use; or none, as the settings say.
    fn keep_spares(&mut self) -> io::Result<()> {
        let segment_bytes = self.config.segment_bytes;
        let mut kept = Vec::new();
        for (name, file_bytes) in std::mem::take(&mut self.spares) {
            if kept.len() < self.spares_max() && file_bytes == segment_bytes {
                kept.push((name, file_bytes));
            } else {
                self.disk.remove(&format!("{}/{name}", self.folder))?;
            }
        }
        if kept.is_empty() && self.config.keeps_spares {
            let name = spare_name(0);
            fill(&*self.disk.create(&format!("{}/{name}", self.folder))?, segment_bytes, Filling::Zeros)?;
            kept.push((name, segment_bytes));
        }
        self.spares = kept;
        Ok(())
    }
}

/// How a new segment gets its length.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Filling {
    /// Written out, so that later writes change no metadata: syncs are then twice as fast.
    Zeros,
    /// Only set, since somebody waits.
    Length,
}

fn fill(file: &dyn DiskFile, length: u64, filling: Filling) -> io::Result<()> {
    match filling {
        Filling::Length => file.set_len(length)?,
        Filling::Zeros => {
            let zeros = vec![0; ZERO_CHUNK_BYTES.min(length as usize)];
            for offset in (0..length).step_by(ZERO_CHUNK_BYTES) {
                file.write_at(&zeros[..zeros.len().min((length - offset) as usize)], offset)?;
            }
        }
    }
    file.sync()
}

/// Makes a segment of a spare or a new file. Its header is durable before it gets its name, and its name before it is
/// written to: a file with a segment's name has a valid header, or is damaged.
fn make_segment(
    disk: &dyn Disk,
    folder: &str,
    spares: &mut Vec<(String, u64)>,
    header: &SegmentHeader,
    filling: Filling,
) -> io::Result<Active> {
    let &SegmentHeader { sequence, file_bytes, mark, .. } = header;
    let usable = spares.iter().position(|(_, spare_bytes)| *spare_bytes == file_bytes);
    let (name, file) = match usable.map(|position| spares.remove(position)) {
        Some((name, _)) => {
            let file = disk.open(&format!("{folder}/{name}"))?;
            (name, file)
        }
        None => {
            let name = spare_name(sequence);
            spares.retain(|(spare, _)| *spare != name);
            let file = disk.create(&format!("{folder}/{name}"))?;
            fill(&*file, file_bytes, filling)?;
            (name, file)
        }
    };
    file.write_at(&header.encode(), 0)?;
    file.sync()?;
    disk.rename(&format!("{folder}/{name}"), &segment_path(folder, sequence))?;
    disk.sync_dir(folder)?;
    Ok(Active { sequence, file, file_bytes, offset: FIRST_FRAME_OFFSET, index_max: 0, mark })
}

/// What a frame with such a body needs of a segment: the end mark has its place behind it.
fn room_for(body_bytes: usize) -> u64 {
    format::frame_bytes(body_bytes) + format::frame_bytes(0)
}

fn segment_path(folder: &str, sequence: u64) -> String {
    format!("{folder}/{sequence:016x}.wal")
}

/// A spare is never named like a segment. `sequence` only makes names differ.
fn spare_name(sequence: u64) -> String {
    format!("{sequence:016x}.spare")
}

/// The sequence number in a segment's name.
fn sequence_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal")?;
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?
}

const _: () = assert!(FIRST_FRAME_OFFSET.is_multiple_of(FRAME_ALIGNMENT));
