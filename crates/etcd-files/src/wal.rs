//! Reads a real etcd's write-ahead log: the entries that its data file does not hold yet.
//!
//! The log consists of length-prefixed records with a running CRC-32C. Only bytes that a checksum covers are used. As
//! in etcd, a sector of zeros distinguishes a torn last write from damage.

use crate::membership_change::MembershipChange;
use crate::messages::{Entry, HardState, InternalRequest, WalMetadata, WalRecord, WalSnapshot, is_known_request};
use crate::recent_changes::RecentChanges;
use crate::v2::{Step, step_of};
use bytes::Bytes;
use prost::Message;
use quorate_store::storage::disk::{DiskFile, read_exact_at};
use std::collections::BTreeMap;
use std::sync::Arc;
use thiserror::Error;

const KIND_METADATA: i64 = 1;
const KIND_ENTRY: i64 = 2;
const KIND_STATE: i64 = 3;
const KIND_CRC: i64 = 4;
const KIND_SNAPSHOT: i64 = 5;
const KINDS: std::ops::RangeInclusive<i64> = 1..=5;
/// Entries of this kind hold requests; others change members.
const ENTRY_NORMAL: i32 = 0;
/// Records begin at multiples of this.
const RECORD_ALIGNMENT: u64 = 8;
/// The size of the length field that precedes each record.
const LENGTH_BYTES: u64 = 8;
/// The size of a sector. A torn write leaves a whole sector of zeros.
const SECTOR_BYTES: u64 = 512;
/// The maximum length of a record.
const RECORD_BYTES_MAX: u64 = 1 << 30;

/// Why a log can't be read.
#[derive(Debug, Error)]
pub enum WalError {
    /// The operating system refused.
    #[error("{path}: {cause}")]
    Io {
        /// The file.
        path: String,
        /// The operating system's error. The message includes it, so it is not also the error's source.
        cause: std::io::Error,
    },
    /// A file of the log is corrupt.
    #[error("{path}: corrupt at offset {offset}: {what}")]
    Corrupt {
        /// The file.
        path: String,
        /// The byte offset of the damage.
        offset: u64,
        /// What was found.
        what: String,
    },
    /// Entries are missing between the end of the data file and the start of the log.
    #[error(
        "the log begins at entry {first}, but the data file ends at entry {applied}: files of the log are missing. Take a \
         snapshot of the running cluster (etcdctl snapshot save) and restore that"
    )]
    Gap {
        /// Index of the data file's last entry.
        applied: u64,
        /// Index of the log's first entry.
        first: u64,
    },
    /// The log ends before the data file does. etcd writes the log first, so its end must be missing.
    #[error(
        "the log ends at entry {last}, but the data file holds entry {applied}: the end of the log is missing, and with it writes that were \
         acknowledged. If its files lie elsewhere, name their directory (--etcd-wal-dir). If they are lost, `utl snapshot restore \
         member/snap/db --skip-hash-check` takes the data file alone"
    )]
    Short {
        /// Index of the data file's last entry.
        applied: u64,
        /// Index of the log's last entry; 0 if it has none.
        last: u64,
    },
    /// The member has accepted a snapshot from its leader, and has not put it in the place of its data file.
    #[error("etcd was stopped while it installed the snapshot at entry {0}. Start etcd once more, so that it finishes")]
    PendingSnapshot(u64),
    /// An entry that the data file lacks has a request that no supported release writes.
    #[error(
        "entry {0} of the log has a request of an unknown kind. Start etcd once more, write a key, and stop etcd with SIGTERM, so \
         that its data file holds the entry"
    )]
    UnknownRequest(u64),
}

/// A file of the log.
pub struct WalFile {
    /// The file's path, for error messages.
    pub path: String,
    /// The file.
    pub file: Arc<dyn DiskFile>,
}

/// An entry that the data file does not hold.
#[derive(Clone, Debug, PartialEq)]
pub struct WalEntry {
    /// The entry's index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The encoded request, which is empty if the entry has none.
    pub request: Bytes,
}

/// The part of the log that the data file lacks.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WalTail {
    /// The entries after the data file's last one, in order and without gaps.
    pub entries: Vec<WalEntry>,
    /// The changes of the v2 tree after the v2 snapshot; `None`: a part is missing.
    pub v2_steps: Option<Vec<Step>>,
    /// The newest remaining time that the entries note for each lease, by id, seconds. 0: the lease was renewed.
    pub lease_remainders_s: BTreeMap<i64, i64>,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The newest term.
    pub term: u64,
    /// The term and the index of the last entry or snapshot.
    pub end: (u64, u64),
    /// The last changes of users, roles and leases.
    pub recent: RecentChanges,
    /// The membership changes after the v2 snapshot or the data file, whichever is older.
    pub(crate) membership_changes: Vec<MembershipChange>,
    /// The id of the member that wrote the log; 0: the log does not say.
    pub member_id: u64,
    /// The id of its cluster.
    pub cluster_id: u64,
}

/// Reads the entries after `applied`, and the v2 changes after `v2_applied`. `files` must be sorted oldest first.
pub fn read_tail(files: &[WalFile], applied: u64, v2_applied: u64) -> Result<WalTail, WalError> {
    let start = applied.min(v2_applied);
    let mut log = Log {
        start,
        applied,
        entries: Vec::new(),
        last_entry: (0, 0),
        recent: RecentChanges::default(),
        snapshots: Vec::new(),
        state: HardState::default(),
        ids: WalMetadata::default(),
        crc: 0,
    };
    for (position, file) in files.iter().enumerate() {
        log.read_file(file, position + 1 == files.len())?;
    }

    // etcd notes a snapshot before the hard state that accepts it, and ignores one without that state.
    let accepted = log.snapshots.iter().filter(|(_, index)| *index <= log.state.commit.max(applied));
    let end = accepted.copied().fold(log.last_entry, Ord::max);
    if end.1 < applied {
        return Err(WalError::Short { applied, last: end.1 });
    }
    if end != log.last_entry {
        if end.1 > applied {
            return Err(WalError::PendingSnapshot(end.1));
        }
        // The snapshot has replaced all entries.
        log.entries.clear();
        log.recent = RecentChanges::after(end.1);
    }
    if let Some(first) = log.entries.first()
        && first.index > applied + 1
    {
        return Err(WalError::Gap { applied, first: first.index });
    }

    let is_whole = log.entries.first().map_or(end.1, |first| first.index - 1) <= v2_applied;
    let (mut entries, mut v2_steps, mut lease_remainders_s) = (Vec::new(), Vec::new(), BTreeMap::new());
    let mut membership_changes = Vec::new();
    for RetainedEntry { index, term, request, step, membership_change } in log.entries {
        if index > applied {
            if !is_known_request(&request) {
                return Err(WalError::UnknownRequest(index));
            }
            lease_remainders_s.extend(lease_remainders(&request));
            entries.push(WalEntry { index, term, request });
        }
        if index > v2_applied {
            v2_steps.extend(step);
        }
        membership_changes.extend(membership_change.map(|change| *change));
    }

    let v2_steps = is_whole.then_some(v2_steps);
    let (HardState { commit, term, .. }, WalMetadata { member_id, cluster_id }) = (log.state, log.ids);
    Ok(WalTail {
        entries,
        v2_steps,
        lease_remainders_s,
        commit,
        term,
        end,
        recent: log.recent,
        membership_changes,
        member_id,
        cluster_id,
    })
}

/// Returns the lease ids and remaining TTLs from an entry with a lease checkpoint.
fn lease_remainders(request: &[u8]) -> impl Iterator<Item = (i64, i64)> + use<> {
    let noted = InternalRequest::decode(request).ok().and_then(|request| request.lease_checkpoint);
    noted.into_iter().flat_map(|noted| noted.checkpoints).map(|lease| (lease.id, lease.remaining_ttl.max(0)))
}

/// The parts of a log entry that an import needs.
struct RetainedEntry {
    index: u64,
    term: u64,
    /// The encoded request, or empty if the data file already contains its effect.
    request: Bytes,
    step: Option<Step>,
    membership_change: Option<Box<MembershipChange>>,
}

struct Log {
    /// Entries up to this index are skipped.
    start: u64,
    /// The applied index of the data file.
    applied: u64,
    /// The entries after `start`.
    entries: Vec<RetainedEntry>,
    /// The term and the index of the latest entry.
    last_entry: (u64, u64),
    recent: RecentChanges,
    /// The term and the index of each snapshot.
    snapshots: Vec<(u64, u64)>,
    state: HardState,
    ids: WalMetadata,
    crc: u32,
}

impl Log {
    fn read_file(&mut self, file: &WalFile, is_last: bool) -> Result<(), WalError> {
        let io = |cause| WalError::Io { path: file.path.clone(), cause };
        let corrupt =
            |offset: u64, what: &str| Err(WalError::Corrupt { path: file.path.clone(), offset, what: what.to_owned() });
        let length = file.file.len().map_err(io)?;
        let mut offset = 0;
        while offset + LENGTH_BYTES <= length {
            let head = read_exact_at(&*file.file, offset, LENGTH_BYTES as usize).map_err(io)?;
            let head = u64::from_le_bytes(head.try_into().expect("eight bytes"));
            if !offset.is_multiple_of(RECORD_ALIGNMENT) {
                return corrupt(offset, "a record where none can begin");
            }
            let (record_bytes, padded_bytes) = lengths(head);
            let start = offset + LENGTH_BYTES;
            let end = start.saturating_add(padded_bytes);
            let is_beyond = record_bytes > RECORD_BYTES_MAX || end > length;
            if head == 0 || is_beyond {
                // The file was made longer than what is written so far, or a crash cut the last record.
                let rest = read_exact_at(&*file.file, start, (length - start) as usize).map_err(io)?;
                let is_end = (is_last || head == 0) && !hides_records(&rest);
                return if is_end {
                    Ok(())
                } else {
                    corrupt(offset, "a record's length, which is not what was written")
                };
            }
            let data = read_exact_at(&*file.file, start, (end - start) as usize).map_err(io)?;
            let record = WalRecord::decode(&data[..record_bytes as usize]);
            let taken = match record {
                Ok(record) => self.take(&record),
                Err(_) => Err("a record that cannot be read"),
            };
            if let Err(what) = taken {
                let is_torn = is_last && is_torn(&data, start) && !hides_records(&data);
                return if is_torn { Ok(()) } else { corrupt(offset, what) };
            }
            offset = end;
        }
        Ok(())
    }

    fn take(&mut self, record: &WalRecord) -> Result<(), &'static str> {
        let data = record.data.clone().unwrap_or_default();
        if record.kind == KIND_CRC {
            if self.crc != 0 && self.crc != record.crc {
                return Err("a checksum that does not go on from the file before");
            }
            self.crc = record.crc;
            return Ok(());
        }
        let crc = crc32c::crc32c_append(self.crc, &data);
        if crc != record.crc {
            return Err("a record with a wrong checksum");
        }
        self.crc = crc;
        match record.kind {
            KIND_ENTRY => self.take_entry(Entry::decode(data).map_err(|_| "an entry that cannot be read")?),
            KIND_METADATA => {
                self.ids = WalMetadata::decode(data).unwrap_or_default();
                Ok(())
            }
            KIND_STATE => {
                self.state = HardState::decode(data).map_err(|_| "a hard state that cannot be read")?;
                Ok(())
            }
            KIND_SNAPSHOT => {
                let snapshot = WalSnapshot::decode(data).map_err(|_| "a snapshot's place that cannot be read")?;
                self.snapshots.push((snapshot.term, snapshot.index));
                Ok(())
            }
            kind if KINDS.contains(&kind) => Ok(()),
            _ => Err("a record of an unknown kind"),
        }
    }

    fn take_entry(&mut self, entry: Entry) -> Result<(), &'static str> {
        self.recent.take(&entry);
        self.last_entry = (entry.term, entry.index);
        if entry.index <= self.start {
            self.entries.clear();
            return Ok(());
        }
        if let Some(first) = self.entries.first().map(|first| first.index) {
            if entry.index < first {
                self.entries.clear();
            } else if entry.index > first + self.entries.len() as u64 {
                // A follower that has received a snapshot goes on behind it.
                if !self.snapshots.iter().any(|(_, index)| *index == entry.index - 1) {
                    return Err("an entry that leaves a gap behind the one before");
                }
                self.entries.clear();
            } else {
                self.entries.truncate((entry.index - first) as usize);
            }
        }
        let (step, membership_change) = (step_of(&entry), MembershipChange::of(&entry).map(Box::new));
        let is_request = entry.kind == ENTRY_NORMAL && entry.index > self.applied;
        let request = if is_request { entry.data } else { Bytes::new() };
        self.entries.push(RetainedEntry { index: entry.index, term: entry.term, request, step, membership_change });
        Ok(())
    }
}

/// Decodes a record's length field. Returns the length without and with padding.
fn lengths(head: u64) -> (u64, u64) {
    // The low 56 bits are the length; a set top bit says that the low three bits of the top byte are padding.
    let record_bytes = head & ((1 << 56) - 1);
    let padding_bytes = if head >> 63 == 1 { head >> 56 & 0x7 } else { 0 };
    (record_bytes, record_bytes.saturating_add(padding_bytes))
}

/// Returns whether the data of one supposed record contains two consecutive records, recognized by their chained checksums. If
/// so, the record's length field is corrupt, and the record was not torn by a crash.
fn hides_records(data: &[u8]) -> bool {
    let record_at = |at: usize| {
        let head = u64::from_le_bytes(*data.get(at..)?.first_chunk()?);
        let (record_bytes, padded_bytes) = lengths(head);
        let start = at + LENGTH_BYTES as usize;
        let end = start.checked_add(usize::try_from(record_bytes).ok()?)?;
        let record = WalRecord::decode(data.get(start..end).filter(|bytes| !bytes.is_empty())?).ok()?;
        Some((record, start.checked_add(usize::try_from(padded_bytes).ok()?)?))
    };

    // Most of a preallocated file is zeros, where no record begins.
    const ZEROS: [u8; 4096] = [0; 4096];
    let zero_bytes = ZEROS.len() * data.rchunks_exact(ZEROS.len()).take_while(|block| *block == ZEROS).count();
    (0..data.len() - zero_bytes).step_by(RECORD_ALIGNMENT as usize).any(|at| {
        let Some((first, next)) = record_at(at) else { return false };
        let Some((second, _)) = record_at(next) else { return false };
        let crc = crc32c::crc32c_append(first.crc, &second.data.unwrap_or_default());
        KINDS.contains(&first.kind) && KINDS.contains(&second.kind) && second.kind != KIND_CRC && crc == second.crc
    })
}

/// Whether a part of the record that lies in one sector is all zeros: it was never written.
fn is_torn(data: &[u8], start: u64) -> bool {
    let to_boundary = SECTOR_BYTES - start % SECTOR_BYTES;
    let (first, rest) = data.split_at(data.len().min(to_boundary as usize));
    let mut parts = std::iter::once(first).chain(rest.chunks(SECTOR_BYTES as usize));
    parts.any(|part| !part.is_empty() && part.iter().all(|&byte| byte == 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{LeaseCheckpoint, LeaseCheckpoints};
    use quorate_proto::etcdserverpb::PutRequest;
    use quorate_store::storage::disk::Disk;
    use quorate_testing::{MemoryDisk, SeededRandom};

    /// Writes a log as etcd does.
    #[derive(Default)]
    struct Writing {
        bytes: Vec<u8>,
        crc: u32,
    }

    impl Writing {
        fn record(&mut self, kind: i64, data: Vec<u8>) {
            if kind != KIND_CRC {
                self.crc = crc32c::crc32c_append(self.crc, &data);
            }
            let record = WalRecord { kind, crc: self.crc, data: Some(data.into()) }.encode_to_vec();
            let padding = (8 - record.len() % 8) % 8;
            let mut head = record.len() as u64;
            if padding > 0 {
                head |= (0x80 | padding as u64) << 56;
            }
            self.bytes.extend_from_slice(&head.to_le_bytes());
            self.bytes.extend_from_slice(&record);
            self.bytes.resize(self.bytes.len() + padding, 0);
        }

        fn entry(&mut self, index: u64, term: u64, request: Option<InternalRequest>) {
            let data = request.map(|request| request.encode_to_vec()).unwrap_or_default().into();
            self.record(KIND_ENTRY, Entry { kind: ENTRY_NORMAL, term, index, data }.encode_to_vec());
        }

        fn state(&mut self, term: u64, commit: u64) {
            self.record(KIND_STATE, HardState { term, vote: 1, commit }.encode_to_vec());
        }
    }

    fn put(value: &str) -> Option<InternalRequest> {
        let put = PutRequest { key: "k".into(), value: value.to_owned().into(), ..PutRequest::default() };
        Some(InternalRequest { put: Some(put), ..InternalRequest::default() })
    }

    fn sample() -> Vec<u8> {
        let mut log = Writing::default();
        log.record(KIND_CRC, Vec::new());
        log.record(1, b"metadata".to_vec());
        for index in 1..=5 {
            log.entry(index, 1, put(&format!("old {index}")));
        }
        log.state(1, 3);
        // A new leader replaced the last two.
        log.entry(4, 2, None);
        log.entry(5, 2, put("new"));
        log.state(2, 5);
        log.bytes
    }

    fn file(path: &str, bytes: &[u8]) -> WalFile {
        let disk = MemoryDisk::new();
        let file = disk.create(path).expect("memory");
        file.write_at(bytes, 0).expect("memory");
        WalFile { path: path.to_owned(), file }
    }

    fn tail(bytes: &[u8], applied: u64) -> Result<WalTail, WalError> {
        read_tail(&[file("1.wal", bytes)], applied, applied)
    }

    #[test]
    fn the_newest_checkpoint_of_a_lease_counts() {
        let mut log = Writing::default();
        log.record(KIND_CRC, Vec::new());
        for (index, (id, remaining_ttl)) in (1..).zip([(6, 10), (7, 900), (8, 900), (7, 600), (8, 0)]) {
            let lease_checkpoint = Some(LeaseCheckpoints { checkpoints: vec![LeaseCheckpoint { id, remaining_ttl }] });
            log.entry(index, 1, Some(InternalRequest { lease_checkpoint, ..InternalRequest::default() }));
        }
        assert_eq!(tail(&log.bytes, 1).expect("valid").lease_remainders_s, [(7, 600), (8, 0)].into());
    }

    #[test]
    fn what_follows_the_data_file_is_told_as_it_ended_up() {
        let found = tail(&sample(), 2).expect("valid");
        let entries: Vec<_> =
            found.entries.iter().map(|entry| (entry.index, entry.term, !entry.request.is_empty())).collect();
        assert_eq!(entries, [(3, 1, true), (4, 2, false), (5, 2, true)]);
        assert_eq!((found.commit, found.term), (5, 2));
        assert!(tail(&sample(), 5).expect("valid").entries.is_empty());
    }

    #[test]
    fn a_received_snapshot_replaces_the_entries_before_it() {
        let mut log = Writing::default();
        log.record(KIND_CRC, Vec::new());
        (1..=12).for_each(|index| log.entry(index, 1, put("stale")));
        log.state(1, 2);
        log.record(KIND_SNAPSHOT, WalSnapshot { index: 10, term: 3 }.encode_to_vec());
        assert_eq!(tail(&log.bytes, 2).expect("no hard state has accepted it").end, (1, 12));

        log.state(3, 10);
        assert!(matches!(tail(&log.bytes, 2), Err(WalError::PendingSnapshot(10))));
        let installed = tail(&log.bytes, 10).expect("valid");
        assert_eq!((installed.end, installed.entries.len()), ((3, 10), 0));

        log.record(KIND_SNAPSHOT, WalSnapshot { index: 20, term: 3 }.encode_to_vec());
        log.state(3, 20);
        log.entry(21, 3, put("new"));
        let found = read_tail(&[file("1.wal", &log.bytes)], 20, 0).expect("valid without a v2 snapshot");
        assert_eq!((found.end, found.entries.len(), found.v2_steps), ((3, 21), 1, None));
        assert!(matches!(tail(&log.bytes, 10), Err(WalError::Gap { applied: 10, first: 21 })));
    }

    #[test]
    fn a_request_of_an_unknown_kind_is_not_skipped() {
        let mut log = Writing::default();
        log.record(KIND_CRC, Vec::new());
        for (index, field) in [(1, 1012), (2, 77)] {
            let mut data = Vec::new();
            prost::encoding::bytes::encode(field, &Vec::new(), &mut data);
            log.record(KIND_ENTRY, Entry { kind: ENTRY_NORMAL, term: 1, index, data: data.into() }.encode_to_vec());
        }
        assert!(matches!(tail(&log.bytes, 0), Err(WalError::UnknownRequest(2))));
        assert!(tail(&log.bytes, 2).is_ok(), "the data file holds its effect");
    }

    #[test]
    fn a_log_goes_on_in_the_next_file() {
        let mut log = Writing::default();
        log.record(KIND_CRC, Vec::new());
        log.entry(1, 1, put("a"));
        let first = std::mem::take(&mut log.bytes);
        log.record(KIND_CRC, Vec::new());
        log.entry(2, 1, put("b"));
        let files = [file("1.wal", &first), file("2.wal", &log.bytes)];
        assert_eq!(read_tail(&files, 0, 0).expect("valid").entries.len(), 2);
        assert!(read_tail(&files[1..], 1, 1).is_ok(), "a later file alone");
        assert!(matches!(read_tail(&files[1..], 0, 0), Err(WalError::Gap { applied: 0, first: 2 })));
        let mut other = Writing { crc: 7, ..Writing::default() };
        other.record(KIND_CRC, Vec::new());
        assert!(matches!(
            read_tail(&[file("1.wal", &first), file("2.wal", &other.bytes)], 0, 0),
            Err(WalError::Corrupt { .. })
        ));
    }

    #[test]
    fn a_torn_end_is_cut_and_damage_is_not() {
        let whole = sample();
        let mut torn = whole.clone();
        let mut log = Writing { bytes: std::mem::take(&mut torn), crc: 0 };
        let at = log.bytes.len();
        log.record(KIND_ENTRY, vec![7; 2_000]);
        log.bytes[at + 100..].fill(0);
        log.bytes.resize(16 << 10, 0);
        assert_eq!(tail(&log.bytes, 0).expect("torn").entries.len(), 5);
        let mut damaged = whole.clone();
        damaged[60] ^= 1;
        assert!(matches!(tail(&damaged, 0), Err(WalError::Corrupt { .. })));
    }

    /// No flipped bit of a record's length passes for the end of the log while two more records follow.
    #[test]
    fn a_changed_length_is_no_torn_end() {
        let mut whole = sample();
        let mut heads = vec![0];
        while let Some(&at) = heads.last()
            && at < whole.len()
        {
            let head = u64::from_le_bytes(*whole[at..].first_chunk().expect("a head"));
            heads.push(at + (LENGTH_BYTES + lengths(head).1) as usize);
        }
        let ends = heads.len() - 1;
        assert!(ends > 5);
        whole.resize(64 << 10, 0);
        for &at in &heads[..ends - 2] {
            for bit in 0..64 {
                let mut damaged = whole.clone();
                damaged[at + bit / 8] ^= 1 << (bit % 8);
                if let Ok(found) = tail(&damaged, 0) {
                    assert_eq!(found, tail(&whole, 0).expect("whole"), "bit {bit} of the length at {at}");
                }
            }
        }
    }

    #[test]
    fn damage_never_panics() {
        let whole = sample();
        for seed in 0..3_000 {
            let mut random = SeededRandom::new(seed);
            let mut bytes = whole.clone();
            for _ in 0..1 + random.below(3) {
                let at = random.below(bytes.len() as u64) as usize;
                bytes[at] = if random.one_in(2) { random.next_u64() as u8 } else { bytes[at] ^ (1 << random.below(8)) };
            }
            if random.one_in(4) {
                bytes.truncate(random.below(bytes.len() as u64) as usize);
            }
            if let Ok(found) = tail(&bytes, 0) {
                assert!(found.entries.len() <= 5, "seed {seed}");
            }
        }
    }
}
