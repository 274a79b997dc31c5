//! Recovery: finds the segments of a log, replays their frames, and determines where the log ends.
//!
//! Recovery changes only the end of the last segment: it rewrites the last valid frame, and cuts off a torn frame that
//! follows. Recovery guarantees the following:
//!
//! - Synced bytes are either read as they were written, or recovery fails and names the file and the offset.
//! - Only bytes after the last valid frame are cut off.
//! - Everything that was read is durable when recovery returns, even if an earlier sync failed.

use super::format::{
    END_MARK_NUMBER, FIRST_FRAME_OFFSET, FORMAT_VERSION, FRAME_HEADER_BYTES, HeaderError, ReadRecord,
    SEGMENT_HEADER_BYTES, SegmentHeader, decode_frame, decode_records, frame_bytes, possible_frames,
};
use super::{Active, EntryId, Identity, Recovered, Sealed, Spare, segment_path, sequence_of};
use crate::api::SnapshotPoint;
use bytes::Bytes;
use quorate_proto::quoratepb::LogEntry;
use quorate_store::error::DiskError;
use quorate_store::storage::disk::{Disk, DiskFile, read_exact_at};
use std::io;
use std::sync::Arc;

/// The state of a log, built up while its frames are replayed.
#[derive(Default)]
pub(super) struct LogFiles {
    pub(super) recovered: Recovered,
    pub(super) sealed: Vec<Sealed>,
    /// The newest segment, or `None` if the directory has no log.
    pub(super) active: Option<Active>,
    pub(super) spares: Vec<Spare>,
    pub(super) next_frame: u64,
    /// Whether `recovered.start` comes from a snapshot record. If so, a later entry at or below that index is an error,
    /// because it would overwrite an entry that the snapshot contains.
    start_is_snapshot: bool,
    /// Whether any record has been replayed. The first record is a `Position`, which sets the start of the log. Every
    /// later segment also begins with a `Position`, but that one must match the last replayed entry.
    has_records: bool,
}

/// A segment whose file has been read into memory.
struct Segment {
    sequence: u64,
    path: String,
    file: Arc<dyn DiskFile>,
    bytes: Bytes,
    header: SegmentHeader,
}

/// A segment that has been replayed. The next segment must continue it.
struct Replayed {
    sequence: u64,
    path: String,
    /// File offset just after the last valid frame.
    end: u64,
}

/// Returns the cluster id and member id from the oldest segment that has a valid header, or `None` if the directory has no
/// log.
pub(super) fn identity_of(disk: &dyn Disk, directory: &str) -> Result<Option<Identity>, DiskError> {
    let mut damage = None;
    for sequence in sequences(disk, directory)? {
        let path = segment_path(directory, sequence);
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        disk.open(&path).and_then(|file| file.read_at(&mut bytes, 0)).map_err(|error| DiskError::io(&path, error))?;
        match decode_header(&path, &bytes) {
            Ok(header) => return Ok(Some(header.identity)),
            Err(error) => _ = damage.get_or_insert(error),
        }
    }
    damage.map_or(Ok(None), Err)
}

pub(super) fn decode_header(path: &str, bytes: &[u8]) -> Result<SegmentHeader, DiskError> {
    SegmentHeader::decode(bytes).map_err(|error| match error {
        HeaderError::Damaged => DiskError::corrupt(path, 0, "the segment's header is damaged"),
        HeaderError::Version(found) => DiskError::Version { path: path.to_owned(), found, supported: FORMAT_VERSION },
    })
}

/// Replays a directory's whole log, and checks that it contains all committed entries.
pub(super) fn recover(disk: &dyn Disk, directory: &str, identity: Identity) -> Result<LogFiles, DiskError> {
    let mut found = LogFiles { next_frame: 1, ..LogFiles::default() };
    replay_all(disk, directory, identity, 0, &mut found)?;

    let last = found.recovered.last().index;
    let commit = found.recovered.hard_state.commit;
    if let Some(active) = &found.active
        && commit > last
    {
        let what = format!("the log ends at entry {last}, but {commit} are committed");
        return Err(DiskError::corrupt(segment_path(directory, active.sequence), active.offset, what));
    }
    Ok(found)
}

/// The readable part of a log that may have damaged segments.
pub(super) struct Salvaged {
    pub(super) recovered: Recovered,
    /// The first damage that was found, if any.
    pub(super) damage: Option<DiskError>,
    /// The sequence number of the segment at which `recovered` starts, if `recovered` reaches the end of the log. It is
    /// `None` if `recovered` stops at the damage, or if nothing was usable.
    pub(super) first_sequence: Option<u64>,
}

/// Reads the usable part of a damaged log. `applied_index` is the last entry that the store has applied.
///
/// If the store has applied all entries of the damaged segments, the result is the log after those segments. Otherwise
/// the result is the log before the first damage. Replay can start at any segment, because each one begins with the
/// index and term of the entry before it.
pub(super) fn salvage(disk: &dyn Disk, directory: &str, identity: Identity, applied_index: u64) -> Salvaged {
    let mut before_damage = None;
    let mut damage = None;
    for sequence in sequences(disk, directory).unwrap_or_default() {
        let mut found = LogFiles::default();
        match replay_all(disk, directory, identity, sequence, &mut found) {
            // The replayed log is usable if no entries are missing between `applied_index` and its start. It must also
            // have at least one record, because otherwise its start and Raft's hard state are unknown.
            Ok(()) if found.has_records && found.recovered.start.index <= applied_index => {
                return Salvaged { recovered: found.recovered, damage, first_sequence: Some(sequence) };
            }
            Ok(()) => break,
            Err(error) => {
                before_damage.get_or_insert(found.recovered);
                damage.get_or_insert(error);
            }
        }
    }
    Salvaged { recovered: before_damage.unwrap_or_default(), damage, first_sequence: None }
}

/// Splits a damaged log at each damaged part, and returns the fragments of intact frames. The last fragment is empty unless it
/// reaches the end of the log. The term of a fragment's start may be unknown.
pub(crate) fn read_fragments(
    disk: &dyn Disk,
    directory: &str,
    identity: Identity,
) -> Result<Vec<Recovered>, DiskError> {
    let (mut fragments, mut found) = (Vec::new(), LogFiles::default());
    let mut cut = |found: &mut LogFiles| fragments.push(std::mem::take(found).recovered);
    let (mut is_continued, mut newest_frame) = (false, 0);
    for sequence in sequences(disk, directory)? {
        // A recycled file whose header is corrupt may hold only the frames of its previous segment.
        let segment = load_damaged(disk, directory, sequence, identity)?;
        let Some(segment) = segment.filter(|segment| segment.header.first_frame > newest_frame) else {
            cut(&mut found);
            continue;
        };
        is_continued = segment.header.file_bytes > segment.bytes.len() as u64;
        if segment.header.first_frame != found.next_frame {
            cut(&mut found);
        }

        for offset in possible_frames(&segment.bytes, &segment.header, FIRST_FRAME_OFFSET) {
            let Some((number, body)) = decode_frame(&segment.bytes, 0, &segment.header, offset) else { continue };
            if number == END_MARK_NUMBER {
                is_continued = true;
                break;
            }
            if number != found.next_frame {
                cut(&mut found);
                // Without a mark, a client's value can pass for a frame.
                if segment.header.mark.is_none() && offset != FIRST_FRAME_OFFSET {
                    break;
                }
            }

            (newest_frame, found.next_frame) = (number, number + 1);
            if decode_records(body)
                .is_none_or(|records| !records.into_iter().all(|record| found.replay_after_damage(record)))
            {
                cut(&mut found);
            }
        }
    }

    if is_continued {
        cut(&mut found);
    }
    cut(&mut found);
    Ok(fragments)
}

/// Returns the sequence numbers of the segments in `directory`, in ascending order.
pub(super) fn sequences(disk: &dyn Disk, directory: &str) -> Result<Vec<u64>, DiskError> {
    let names = disk.list(directory).map_err(|error| DiskError::io(directory, error))?;
    Ok(names.iter().filter_map(|name| sequence_of(name)).collect())
}

/// Replays the segments from `from_sequence` on, in order.
fn replay_all(
    disk: &dyn Disk,
    directory: &str,
    identity: Identity,
    from_sequence: u64,
    found: &mut LogFiles,
) -> Result<(), DiskError> {
    let in_directory = |error| DiskError::io(directory, error);
    // The previous process may have created or renamed files and crashed before it synced the directory. Sync the directory,
    // so that a later power cut cannot remove files that this recovery relies on.
    disk.sync_dir(directory).map_err(in_directory)?;
    let names = disk.list(directory).map_err(in_directory)?;

    for name in names.iter().filter(|name| name.ends_with(".spare")) {
        let path = format!("{directory}/{name}");
        let open = || {
            let file = disk.open(&path)?;
            file.forget_cached();
            file.len()
        };
        let file_bytes = open().map_err(|error| DiskError::io(&path, error))?;
        found.spares.push(Spare { name: name.clone(), file_bytes });
    }

    let numbers = names.iter().filter_map(|name| sequence_of(name));
    let sequences: Vec<u64> = numbers.filter(|&sequence| sequence >= from_sequence).collect();
    let mut previous: Option<Replayed> = None;
    for (position, &sequence) in sequences.iter().enumerate() {
        let is_last = position + 1 == sequences.len();
        let segment = load(disk, directory, sequence, identity, is_last)?;

        match &previous {
            None => found.next_frame = segment.header.first_frame,
            Some(Replayed { sequence: before, path, end }) => {
                if sequence != before + 1 {
                    let what = format!("the segment behind it is {sequence:016x}: segments are missing");
                    return Err(DiskError::corrupt(path, *end, what));
                }
                // A gap in the frame numbers means that the previous segment has lost its last frames. That segment was
                // synced before this one was created, so the cause is damage and not a torn write.
                if segment.header.first_frame != found.next_frame {
                    let what = format!("frame {} is damaged", found.next_frame);
                    return Err(DiskError::corrupt(path, *end, what));
                }
            }
        }

        let Frames { last, end, index_max } = replay_segment(&segment, found)?;
        let file_bytes = segment.bytes.len() as u64;
        if is_last {
            ensure_end(&segment, end, found.next_frame)?;
            sync_tail(&segment, last, end).map_err(|error| DiskError::io(&segment.path, error))?;
            let mark = segment.header.mark;
            found.active = Some(Active { sequence, file: segment.file, file_bytes, offset: end, index_max, mark });
        } else {
            found.sealed.push(Sealed { sequence, file_bytes, index_max });
        }
        previous = Some(Replayed { sequence, path: segment.path, end });
    }
    Ok(())
}

/// Reads a segment into memory. Fails if its header shows that the file was renamed or truncated, or that it belongs to
/// another member or cluster.
fn load(
    disk: &dyn Disk,
    directory: &str,
    sequence: u64,
    identity: Identity,
    is_last: bool,
) -> Result<Segment, DiskError> {
    let path = segment_path(directory, sequence);
    let (file, bytes) = read_file(disk, &path, is_last).map_err(|error| DiskError::io(&path, error))?;

    let header = decode_header(&path, &bytes)?;
    if header.sequence != sequence {
        let what = format!("the header is that of segment {:016x}: the file was renamed", header.sequence);
        return Err(DiskError::corrupt(path, 0, what));
    }
    if header.file_bytes > bytes.len() as u64 {
        let what = format!("the end of the file, which was {} bytes long: it was cut", header.file_bytes);
        return Err(DiskError::corrupt(path, bytes.len() as u64, what));
    }
    if header.identity != identity {
        let error = io::Error::new(
            io::ErrorKind::InvalidInput,
            format!(
                "this is the log of member {:x} of cluster {:x}, but this member is {:x} of cluster {:x}: use its own \
                 data directory",
                header.identity.member_id, header.identity.cluster_id, identity.member_id, identity.cluster_id
            ),
        );
        return Err(DiskError::io(path, error));
    }
    Ok(Segment { sequence, path, file, bytes: bytes.into(), header })
}

/// Works like [`load`], but accepts a file that is cut or has a corrupt header. Returns `None` if its frames cannot be
/// recognized.
fn load_damaged(
    disk: &dyn Disk,
    directory: &str,
    sequence: u64,
    identity: Identity,
) -> Result<Option<Segment>, DiskError> {
    match load(disk, directory, sequence, identity, false) {
        Err(DiskError::Corrupt { .. }) => {}
        loaded => return loaded.map(Some),
    }

    let path = segment_path(directory, sequence);
    let (file, bytes) = read_file(disk, &path, false).map_err(|error| DiskError::io(&path, error))?;
    let header =
        SegmentHeader::decode(&bytes).ok().or_else(|| SegmentHeader::of_first_frame(&bytes, identity, sequence));
    let own = header.filter(|header| (header.identity, header.sequence) == (identity, sequence));
    Ok(own.map(|header| Segment { sequence, path, file, bytes: bytes.into(), header }))
}

fn read_file(disk: &dyn Disk, path: &str, skips_cache: bool) -> io::Result<(Arc<dyn DiskFile>, Vec<u8>)> {
    let file = disk.open(path)?;
    if skips_cache {
        file.forget_cached();
    }
    let bytes = read_exact_at(&*file, 0, file.len()? as usize)?;
    Ok((file, bytes))
}

/// A summary of the valid frames in a segment.
struct Frames {
    /// File offset of the last frame. It equals `end` if the segment has no frames.
    last: u64,
    /// File offset just after the last frame.
    end: u64,
    /// Highest index of an entry in the frames.
    index_max: u64,
}

/// Replays a segment's frames into `found`, up to the first frame that is invalid or out of sequence.
fn replay_segment(segment: &Segment, found: &mut LogFiles) -> Result<Frames, DiskError> {
    let mut offset = FIRST_FRAME_OFFSET;
    let mut last = offset;
    let mut index_max = 0;
    while let Some((number, body)) = decode_frame(&segment.bytes, 0, &segment.header, offset) {
        if number != found.next_frame {
            break;
        }

        let length = frame_bytes(body.len());
        let Some(records) = decode_records(body) else {
            return Err(DiskError::corrupt(&segment.path, offset, "a frame holds what this release never writes"));
        };
        for record in records {
            if let ReadRecord::Entry(entry) = &record {
                index_max = index_max.max(entry.index);
            }
            found.replay_record(record).map_err(|what| DiskError::corrupt(&segment.path, offset, what))?;
        }

        last = offset;
        offset += length;
        found.next_frame += 1;
    }
    Ok(Frames { last, end: offset, index_max })
}

/// Checks that the log really ends at the offset `end`, by scanning the rest of the segment for valid frames.
///
/// A frame is written only after the previous one is synced. So a valid frame after `end` proves that the frame at
/// `end` was once complete: it is damaged, not torn by a crash.
///
/// An end mark (a frame numbered `END_MARK_NUMBER`) is written only after the next segment was created. The caller found no
/// newer segment, so an end mark proves that a segment file is missing.
fn ensure_end(segment: &Segment, end: u64, next_frame: u64) -> Result<(), DiskError> {
    for offset in possible_frames(&segment.bytes, &segment.header, end) {
        if let Some((number, _)) = decode_frame(&segment.bytes, 0, &segment.header, offset)
            && (segment.header.mark.is_some() || may_be_genuine(number, next_frame, offset - end))
            && number >= next_frame
        {
            let what = match number {
                END_MARK_NUMBER => format!("the log went on in {:016x}.wal, which is missing", segment.sequence + 1),
                number => format!("frame {next_frame} is damaged: frame {number} at offset {offset} follows it"),
            };
            return Err(DiskError::corrupt(&segment.path, end, what));
        }
    }
    Ok(())
}

/// Returns whether bytes that look like a frame, `distance` bytes after the end of the log, can be a real frame.
///
/// Only format version 1 needs this check. Its frames do not start with a secret random number, so an old client value
/// in a reused segment file can look like a frame.
///
/// The frame's `number` must fit its position:
/// - The frame that closes a segment (number `END_MARK_NUMBER`) must directly follow the log, at distance 0.
/// - Any other frame must leave room for the frames before it. For example, if `next_frame` is 7 and `number` is 10,
///   `distance` must have room for at least the headers of frames 7, 8 and 9.
fn may_be_genuine(number: u64, next_frame: u64, distance: u64) -> bool {
    let between_max = distance / FRAME_HEADER_BYTES as u64;
    if number == END_MARK_NUMBER { distance == 0 } else { number.saturating_sub(next_frame) <= between_max }
}

/// Rewrites and syncs the last valid frame, and cuts off a torn frame after it.
///
/// The rewrite matters if the previous process failed to sync that frame. After a failed sync, Linux keeps the pages in
/// its cache but marks them clean. A second sync would report success without writing them. Earlier frames need no
/// rewrite, because a frame is written only after the previous one was synced successfully.
///
/// A torn frame is cut off by zeroing its header, which works even on a full disk.
fn sync_tail(segment: &Segment, last: u64, end: u64) -> io::Result<()> {
    let length = segment.bytes.len() as u64;
    let mut bytes = segment.bytes.slice(last as usize..end.min(length) as usize).to_vec();
    let head_end = (end + FRAME_HEADER_BYTES as u64).min(length);
    let is_torn =
        segment.bytes.get(end as usize..head_end as usize).is_some_and(|head| head.iter().any(|&byte| byte != 0));
    if is_torn {
        bytes.resize((head_end - last) as usize, 0);
    }

    if !bytes.is_empty() {
        segment.file.write_at(&bytes, last)?;
    }
    segment.file.sync()
}

impl LogFiles {
    /// Replays a record of a fragment, which may begin anywhere in the log. Returns whether the record fits those before it.
    fn replay_after_damage(&mut self, record: ReadRecord) -> bool {
        let has_start = self.has_records || !matches!(record, ReadRecord::HardState(_) | ReadRecord::Clean);
        if let ReadRecord::Entry(entry) = &record
            && (!self.has_records || entry.index <= self.recovered.start.index)
        {
            self.recovered.start.index = entry.index.saturating_sub(1);
        }

        let fits = self.replay_record(record).is_ok();
        self.has_records = has_start;
        fits
    }

    /// Replays one record. Fails with a description if the record contradicts the log so far.
    fn replay_record(&mut self, record: ReadRecord) -> Result<(), String> {
        let first = !std::mem::replace(&mut self.has_records, true);
        let log = &mut self.recovered;
        log.clean = record == ReadRecord::Clean;
        match record {
            ReadRecord::HardState(hard_state) => log.hard_state = hard_state,
            ReadRecord::Clean => {}
            ReadRecord::Snapshot(point) => {
                log.entries.clear();
                log.start = point;
                self.start_is_snapshot = true;
                self.sealed.iter_mut().for_each(|sealed| sealed.index_max = 0);
            }
            ReadRecord::Position { index, term } if first => {
                log.start = SnapshotPoint { index, term, ..SnapshotPoint::default() };
            }
            ReadRecord::Position { index, term } => {
                let EntryId { index: last_index, term: last_term } = log.last();
                if (index, term) != (last_index, last_term) {
                    return Err(format!(
                        "the log should end at entry {index} of term {term}, but ends at {last_index} of {last_term}"
                    ));
                }
            }
            ReadRecord::Entry(entry) => self.replay_entry(entry)?,
        }
        Ok(())
    }

    fn replay_entry(&mut self, entry: LogEntry) -> Result<(), String> {
        let log = &mut self.recovered;
        let last = log.last().index;
        if entry.index > last + 1 {
            return Err(format!("entry {} follows entry {last}", entry.index));
        }

        if entry.index <= log.start.index {
            if self.start_is_snapshot || entry.index == 0 {
                return Err(format!(
                    "entry {} would replace what the snapshot at {} holds",
                    entry.index, log.start.index
                ));
            }
            // `entry` overwrites an entry whose segment has since been removed. For example, replay has read the
            // entries 11 and 12 from the oldest remaining segment, and then finds an entry 9 from a new leader. That
            // entry replaces everything that was replayed so far.
            //
            // A segment is removed only after the store has applied every index in it. So the store has already applied
            // `entry.index`, and the log can start right after `entry`.
            log.entries.clear();
            log.start = SnapshotPoint { index: entry.index, term: entry.term, ..SnapshotPoint::default() };
            return Ok(());
        }

        log.entries.truncate((entry.index - log.start.index - 1) as usize);
        // Copy the bytes, so that one entry does not keep the whole segment in memory.
        let (data, context) = (Bytes::copy_from_slice(&entry.data), Bytes::copy_from_slice(&entry.context));
        log.entries.push(LogEntry { data, context, ..entry });
        Ok(())
    }
}
