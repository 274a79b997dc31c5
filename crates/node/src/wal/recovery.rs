//! Reading a log back: which segments there are, where it ends, and what it says.
//!
//! Changes nothing but the end of the last segment: the last frame is written again, and a torn one behind it is cut off.
//! Invariants: bytes that a sync covered are either read as they were written, or refused with file and offset; only what
//! follows the last whole frame is cut; what was read is durable when this returns, whatever an earlier sync came to.

use super::format::{
    FIRST_FRAME_OFFSET, FORMAT_VERSION, FRAME_ALIGNMENT, FRAME_HEADER_BYTES, HeaderError, ReadRecord,
    SEGMENT_HEADER_BYTES, SUCCEEDED, SegmentHeader, decode_frame, decode_records, frame_bytes,
};
use super::{Active, Identity, Recovered, Sealed, segment_path, sequence_of};
use crate::api::SnapshotPoint;
use bytes::Bytes;
use quorate_proto::quoratepb::LogEntry;
use quorate_store::disk::{Disk, DiskFile, read_exact_at};
use quorate_store::error::DiskError;
use std::io;
use std::sync::Arc;

/// What a folder holds, as the frames so far say.
#[derive(Default)]
pub(super) struct Found {
    pub(super) recovered: Recovered,
    pub(super) sealed: Vec<Sealed>,
    /// `None`: there is no log.
    pub(super) active: Option<Active>,
    /// Names and lengths.
    pub(super) spares: Vec<(String, u64)>,
    pub(super) next_frame: u64,
    /// Whether the log's start stems from a snapshot: entries never replace what that holds.
    start_is_snapshot: bool,
    /// Whether a record was read. Until then, the first position counts.
    has_records: bool,
}

/// A segment in memory.
struct Segment {
    sequence: u64,
    path: String,
    file: Arc<dyn DiskFile>,
    bytes: Bytes,
    header: SegmentHeader,
}

/// Whose log a folder holds, by its oldest segment with a whole header; `None`: there is no log.
pub(super) fn identity_of(disk: &dyn Disk, folder: &str) -> Result<Option<Identity>, DiskError> {
    let mut damage = None;
    for sequence in sequences(disk, folder)? {
        let path = segment_path(folder, sequence);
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

/// Reads a folder's log.
pub(super) fn recover(disk: &dyn Disk, folder: &str, identity: Identity) -> Result<Found, DiskError> {
    let mut found = Found { next_frame: 1, ..Found::default() };
    replay_all(disk, folder, identity, 0, &mut found)?;
    let (last, commit) = (found.recovered.last().0, found.recovered.hard_state.commit);
    if let Some(active) = &found.active
        && commit > last
    {
        let what = format!("the log ends at entry {last}, but {commit} are committed");
        return Err(DiskError::corrupt(segment_path(folder, active.sequence), active.offset, what));
    }
    Ok(found)
}

/// What can be read of a log with a damaged segment.
pub(super) struct Salvaged {
    pub(super) recovered: Recovered,
    /// The first damage; `None`: there is none.
    pub(super) damage: Option<DiskError>,
    /// The segment that the part that was read begins with, if that is everything from there on.
    pub(super) first_sequence: Option<u64>,
}

/// What a log says for a store that has applied `applied_index`: everything behind the damaged segments if the store has what
/// they held, since a log can begin at any segment; else what stands in front of the first damage.
pub(super) fn salvage(disk: &dyn Disk, folder: &str, identity: Identity, applied_index: u64) -> Salvaged {
    let (mut first, mut damage) = (None, None);
    for sequence in sequences(disk, folder).unwrap_or_default() {
        let mut found = Found::default();
        match replay_all(disk, folder, identity, sequence, &mut found) {
            // A segment without a frame does not stand for itself.
            Ok(()) if found.has_records && found.recovered.start.index <= applied_index => {
                return Salvaged { recovered: found.recovered, damage, first_sequence: Some(sequence) };
            }
            Ok(()) => break,
            Err(error) => {
                first.get_or_insert(found.recovered);
                damage.get_or_insert(error);
            }
        }
    }
    Salvaged { recovered: first.unwrap_or_default(), damage, first_sequence: None }
}

/// The segments that are there, ascending.
pub(super) fn sequences(disk: &dyn Disk, folder: &str) -> Result<Vec<u64>, DiskError> {
    let names = disk.list(folder).map_err(|error| DiskError::io(folder, error))?;
    Ok(names.iter().filter_map(|name| sequence_of(name)).collect())
}

/// Reads the segments from a sequence number on, in order.
fn replay_all(
    disk: &dyn Disk,
    folder: &str,
    identity: Identity,
    from_sequence: u64,
    found: &mut Found,
) -> Result<(), DiskError> {
    let in_folder = |error| DiskError::io(folder, error);
    // Names that a crash of the process alone left undurable must not vanish later.
    disk.sync_dir(folder).map_err(in_folder)?;
    let names = disk.list(folder).map_err(in_folder)?;
    for name in names.iter().filter(|name| name.ends_with(".spare")) {
        let path = format!("{folder}/{name}");
        let open = || {
            let file = disk.open(&path)?;
            file.forget_cached();
            file.len()
        };
        found.spares.push((name.clone(), open().map_err(|error| DiskError::io(&path, error))?));
    }
    let numbers = names.iter().filter_map(|name| sequence_of(name));
    let sequences: Vec<u64> = numbers.filter(|&sequence| sequence >= from_sequence).collect();
    let mut previous: Option<(u64, String, u64)> = None;
    for (position, &sequence) in sequences.iter().enumerate() {
        let is_last = position + 1 == sequences.len();
        let segment = load(disk, folder, sequence, identity, is_last)?;
        match &previous {
            None => found.next_frame = segment.header.first_frame,
            Some((before, path, end)) => {
                if sequence != before + 1 {
                    let what = format!("the segment behind it is {sequence:016x}: segments are missing");
                    return Err(DiskError::corrupt(path, *end, what));
                }
                // The next segment was made when this one was complete and synced.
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
            settle(&segment, last, end).map_err(|error| DiskError::io(&segment.path, error))?;
            let mark = segment.header.mark;
            found.active = Some(Active { sequence, file: segment.file, file_bytes, offset: end, index_max, mark });
        } else {
            found.sealed.push(Sealed { sequence, file_bytes, index_max });
        }
        previous = Some((sequence, segment.path, end));
    }
    Ok(())
}

fn load(disk: &dyn Disk, folder: &str, sequence: u64, identity: Identity, is_last: bool) -> Result<Segment, DiskError> {
    let path = segment_path(folder, sequence);
    let read = || -> io::Result<(Arc<dyn DiskFile>, Vec<u8>)> {
        let file = disk.open(&path)?;
        if is_last {
            file.forget_cached();
        }
        let length = file.len()?;
        let bytes = read_exact_at(&*file, 0, length as usize)?;
        Ok((file, bytes))
    };
    let (file, bytes) = read().map_err(|error| DiskError::io(&path, error))?;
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
                 data folder",
                header.identity.member_id, header.identity.cluster_id, identity.member_id, identity.cluster_id
            ),
        );
        return Err(DiskError::io(path, error));
    }
    Ok(Segment { sequence, path, file, bytes: bytes.into(), header })
}

/// The frames of a segment.
struct Frames {
    /// Where the last one begins; `end` if there is none.
    last: u64,
    /// Where they end.
    end: u64,
    /// The highest index in them.
    index_max: u64,
}

/// Reads a segment's frames.
fn replay_segment(segment: &Segment, found: &mut Found) -> Result<Frames, DiskError> {
    let mut offset = FIRST_FRAME_OFFSET;
    let (mut last, mut index_max) = (offset, 0);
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
            found.take(record).map_err(|what| DiskError::corrupt(&segment.path, offset, what))?;
        }
        last = offset;
        offset += length;
        found.next_frame += 1;
    }
    Ok(Frames { last, end: offset, index_max })
}

/// Makes sure that behind the last whole frame neither a damaged one that was synced nor another segment followed.
fn ensure_end(segment: &Segment, end: u64, next_frame: u64) -> Result<(), DiskError> {
    let length = segment.bytes.len() as u64;
    for offset in (end..length).step_by(FRAME_ALIGNMENT as usize) {
        if let Some((number, _)) = decode_frame(&segment.bytes, 0, &segment.header, offset)
            && (segment.header.mark.is_some() || may_be_genuine(number, next_frame, offset - end))
            && number >= next_frame
        {
            let what = match number {
                SUCCEEDED => format!("the log went on in {:016x}.wal, which is missing", segment.sequence + 1),
                number => format!("frame {next_frame} is damaged: frame {number} at offset {offset} follows it"),
            };
            return Err(DiskError::corrupt(&segment.path, end, what));
        }
    }
    Ok(())
}

/// Frames of version 1 carry no mark, and recycled segments hold old bytes of clients, who may have forged some. A genuine end mark
/// stands right behind the last frame, and so many frames as lie between need some room.
fn may_be_genuine(number: u64, next_frame: u64, distance: u64) -> bool {
    let between_max = distance / FRAME_HEADER_BYTES as u64;
    if number == SUCCEEDED { distance == 0 } else { number.saturating_sub(next_frame) <= between_max }
}

/// Makes durable what was read, and cuts off a torn frame behind it.
///
/// After a failed write-back Linux calls the pages clean: they are read as if they were on the disk, and the next sync
/// succeeds without writing them. Every frame but the last was followed by another, and so was synced. The last one may have
/// been the one whose sync failed, and may still have come from memory, so it is written again. Of a torn frame the head is enough: without it the rest means
/// nothing, and a disk that was full needs no room for this.
fn settle(segment: &Segment, last: u64, end: u64) -> io::Result<()> {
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

impl Found {
    fn take(&mut self, record: ReadRecord) -> Result<(), String> {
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
                let (last_index, last_term) = log.last();
                if (index, term) != (last_index, last_term) {
                    return Err(format!(
                        "the log should end at entry {index} of term {term}, but ends at {last_index} of {last_term}"
                    ));
                }
            }
            ReadRecord::Entry(entry) => self.take_entry(entry)?,
        }
        Ok(())
    }

    fn take_entry(&mut self, entry: LogEntry) -> Result<(), String> {
        let log = &mut self.recovered;
        let last = log.last().0;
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
            // It replaced what an older segment held. That segment is gone, so the store has applied this far.
            log.entries.clear();
            log.start = SnapshotPoint { index: entry.index, term: entry.term, ..SnapshotPoint::default() };
            return Ok(());
        }
        log.entries.truncate((entry.index - log.start.index - 1) as usize);
        // A copy: the segment's whole content must not live as long as its last entry.
        let (data, context) = (Bytes::copy_from_slice(&entry.data), Bytes::copy_from_slice(&entry.context));
        log.entries.push(LogEntry { data, context, ..entry });
        Ok(())
    }
}
