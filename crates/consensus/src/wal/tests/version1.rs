//! Tests with logs of format version 1, which releases up to 0.1.0 wrote. Such a log is read, and then continues in a
//! segment of the current version.

use super::*;

const FRAME_MAGIC: &[u8; 4] = b"QFrm";

/// Encodes a frame of version 1. Its body is the same as in the current version.
fn frame(sequence: u64, number: u64, records: &[Record<&LogEntry>]) -> Vec<u8> {
    let mut buffer = Vec::new();
    format::encode_frame(&mut buffer, Frame { mark: 0, offset: 0, number }, records.iter());
    let (length, checksum) = ([buffer[20], buffer[21], buffer[22], buffer[23]], buffer[24..28].to_vec());
    buffer[..4].copy_from_slice(FRAME_MAGIC);
    buffer[4..8].copy_from_slice(&length);
    buffer[8..16].copy_from_slice(&sequence.to_le_bytes());
    buffer[16..24].copy_from_slice(&number.to_le_bytes());
    buffer[24..28].copy_from_slice(&checksum);
    let sum = crc32c::crc32c(&buffer[..28]);
    buffer[28..32].copy_from_slice(&sum.to_le_bytes());
    buffer
}

fn header(sequence: u64, first_frame: u64) -> Vec<u8> {
    let header = SegmentHeader { identity: IDENTITY, sequence, first_frame, file_bytes: SEGMENT_BYTES, mark: None };
    let mut bytes = header.encode().to_vec();
    bytes.resize(FIRST_FRAME_OFFSET as usize, 0);
    bytes
}

/// Builds a version 1 log of two segments with one entry each. The bytes `rest` follow the frame in the second segment.
fn old_log(rest: &[u8]) -> (MemoryDisk, Model) {
    let disk = MemoryDisk::new();
    disk.create_directory("wal").expect("the disk works");
    let hard_state = HardState { term: 1, vote: 1, commit: 1 };
    let entries = [entry(1, 1, 100), entry(2, 1, 50)];
    let opening = |index, term| [Record::Position { index, term }, Record::HardState(hard_state)];
    for (number, content) in [
        [&opening(0, 0)[..], &[Record::Entry(&entries[0])]].concat(),
        [&opening(1, 1)[..], &[Record::Entry(&entries[1])]].concat(),
    ]
    .iter()
    .enumerate()
    {
        let number = number as u64 + 1;
        let mut bytes = [header(number, number), frame(number, number, content)].concat();
        bytes.extend_from_slice(if number == 2 { rest } else { &[] });
        bytes.resize(SEGMENT_BYTES as usize, 0);
        disk.create(&segment_path("wal", number)).expect("the disk works");
        disk.overwrite(&segment_path("wal", number), &bytes);
    }
    disk.sync_dir("wal").expect("the disk works");
    (disk, Model { hard_state, start: (0, 0), entries: entries.to_vec() })
}

#[test]
fn an_old_log_is_read_and_goes_on() {
    let (disk, mut model) = old_log(&[]);
    for round in 0..3 {
        let (mut wal, recovered) = open(&disk).expect("it opens");
        assert_eq!(model.check(&recovered, 0), Ok(()), "round {round}");
        let more = entries_of(model.last() + 1, 1, 2, 80);
        wal.append(std::slice::from_ref(&more)).expect("the disk works");
        model.append(&more);
        disk.crash(round);
    }
    // New frames go to a new segment, never to a segment of version 1.
    let newest = disk.contents(&segment_path("wal", 3)).expect("it went on in another segment");
    assert_eq!(newest[8], FORMAT_VERSION as u8);
    let (mut wal, _) = open(&disk).expect("it opens");
    wal.truncate(2).expect("the disk works");
    assert!(disk.contents(&segment_path("wal", 2)).is_none(), "old segments go like others");
}

/// The tail of a recycled segment holds old client values. They may imitate frames, since version 1 has no mark to
/// distinguish them.
#[test]
fn forged_frames_of_a_client_are_no_damage() {
    for forged in [END_MARK_NUMBER, END_MARK_NUMBER - 1, 1 << 40, 500] {
        let (disk, model) = old_log(&[&[7; 24][..], &frame(2, forged, &[]), &frame(2, forged, &[])].concat());
        let recovered = open(&disk).unwrap_or_else(|error| panic!("frame {forged}: {error}")).1;
        assert_eq!(model.check(&recovered, 0), Ok(()));
    }
}

/// Damage and missing segments are noticed in logs of version 1, too.
#[test]
fn damage_in_an_old_log_is_noticed() {
    let follows = [&[7; 40][..], &frame(2, 4, &[])].concat();
    for (rest, complaint) in [(frame(2, END_MARK_NUMBER, &[]), "which is missing"), (follows, "frame 3 is damaged")] {
        let error = open(&old_log(&rest).0).err().expect("it is refused");
        assert!(error.to_string().contains(complaint), "{error}");
    }
}
