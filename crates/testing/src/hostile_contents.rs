//! Keys, values, names and ids that look like the store's own files, for the tests of this crate and of others.
//!
//! Clients control the bytes of keys and values in the store's files. Every random workload mixes in such contents, to check
//! that no file reader mistakes a client's bytes for its own structures. Invariants: the same seed and the same files give the
//! same contents. The generator has its own random numbers and changes nothing for even seeds, so a seed that once found a bug
//! still finds it.

use crate::{MemoryDisk, SeededRandom};
use bytes::Bytes;
use prost::Message;
use quorate_disk::Disk;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quoratepb::Checkpoint;
use quorate_store::kv::revision::Revision;
use quorate_store::storage::revlog::{Record, RevLogConfig};
use quorate_store::store::builder::StoreBuilder;
use std::sync::{Arc, OnceLock};

/// The longest fragment, bytes.
const FRAGMENT_BYTES_MAX: usize = 400;
/// Keys of one workload, so that each is written more than once.
const KEYS: u64 = 4;
/// Revisions of forged records lie below this, as those of the workloads do.
const REVISIONS: u64 = 400;
const SEGMENT_HEADER_BYTES: usize = 16;
const TRAILER_BYTES: usize = 24;

/// Generates contents that resemble the store's files.
pub struct HostileContents {
    random: SeededRandom,
    seed: u64,
    is_active: bool,
    /// The disk of the store under test.
    own: Option<MemoryDisk>,
}

impl HostileContents {
    /// Creates the generator for a workload's seed. With an even seed, it returns all inputs unchanged.
    pub fn new(seed: u64) -> Self {
        Self { random: SeededRandom::new(!seed), seed, is_active: !seed.is_multiple_of(2), own: None }
    }

    /// Also uses fragments of the files on this disk, as they are at the time of each call.
    pub fn with_files_of(self, disk: &MemoryDisk) -> Self {
        Self { own: Some(disk.clone()), ..self }
    }

    /// A value in place of the usual one, now and then.
    pub fn value(&mut self, usual: impl Into<Bytes>) -> Bytes {
        if self.is_active && self.random.one_in(4) { self.fragments().into() } else { usual.into() }
    }

    /// A key in place of the usual one, now and then. It is one of a few.
    pub fn key(&mut self, usual: impl Into<Bytes>) -> Bytes {
        if !self.is_active || !self.random.one_in(6) {
            return usual.into();
        }
        let number = self.random.below(KEYS);
        let mut random = SeededRandom::new(self.seed ^ (number << 32));
        fragment_of(&mut random, samples()).into()
    }

    /// A name in place of a usual one, always the same.
    pub fn name(&self, usual: &str) -> String {
        if !self.is_active {
            return usual.to_owned();
        }
        let mut random = SeededRandom::new(self.seed ^ u64::from(crc32c::crc32c(usual.as_bytes())));
        format!("{}{usual}", String::from_utf8_lossy(&fragment_of(&mut random, samples())))
    }

    /// An id in place of a usual one, always the same. 0 stays.
    pub fn id(&self, usual: i64) -> i64 {
        if !self.is_active || usual == 0 {
            return usual;
        }
        let file = &samples()[usual.unsigned_abs() as usize % samples().len()];
        let place = (self.seed as usize).wrapping_mul(7) % (file.len() - 8);
        let bytes: [u8; 8] = file[place..place + 8].try_into().expect("eight bytes");
        // The last byte tells ids from each other.
        i64::from_le_bytes(bytes) & !0xff | usual & 0xff
    }

    /// One fragment, or several in a row.
    fn fragments(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for _ in 0..=self.random.below(3) {
            let fragment = match (self.random.below(3), &self.own) {
                (0, _) => {
                    let main = self.random.below(REVISIONS) as i64 + 2;
                    forged_record(main, format!("forged/{main}"))
                }
                (1, Some(disk)) => {
                    let files: Vec<Vec<u8>> = disk.paths().iter().filter_map(|path| disk.contents(path)).collect();
                    fragment_of(&mut self.random, &files)
                }
                _ => fragment_of(&mut self.random, samples()),
            };
            bytes.extend_from_slice(&fragment);
        }
        bytes
    }
}

/// A record as a segment holds it, whole and with the right checksum.
pub fn forged_record(main: i64, key: impl Into<Bytes>) -> Vec<u8> {
    let value = Bytes::from_static(b"forged");
    let fields = KeyValue { key: key.into(), create_revision: main, mod_revision: main, version: 1, value, lease: 0 };
    let key_value = fields.encode_to_vec().into();
    Record { revision: Revision { main, sub: 0 }, deletion: false, key_value, author: Default::default() }
        .encode()
        .to_vec()
}

/// A key that makes the footer of the segment that it begins look like a record: the footer's first bytes are 0, the key's length and
/// the key, and a record begins with its checksum.
pub fn key_like_a_record(main: i64) -> Bytes {
    for nonce in 0_u32.. {
        let record = forged_record(main, format!("forged/{nonce:08x}"));
        let key = &record[2..];
        if record[0] == 0 && usize::from(record[1]) == key.len() {
            return Bytes::copy_from_slice(key);
        }
    }
    unreachable!("one checksum of 65,536 begins so")
}

/// The files of a small store: `CURRENT`, checkpoints, sealed segments and one that grows.
fn samples() -> &'static [Vec<u8>] {
    static SAMPLES: OnceLock<Vec<Vec<u8>>> = OnceLock::new();
    SAMPLES.get_or_init(|| {
        let disk = MemoryDisk::new();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let config = RevLogConfig { segment_bytes: 400, buffer_bytes: 100 };
        let mut seed = StoreBuilder::begin(shared, "store", config).expect("an empty disk");
        for main in 2..20 {
            let fields = KeyValue {
                key: format!("sample/{main}").into(),
                create_revision: main,
                mod_revision: main,
                version: 1,
                value: "sample".into(),
                lease: main % 3,
            };
            seed.append(Revision { main, sub: 0 }, false, &fields.encode_to_vec()).expect("in order");
        }
        seed.finish(Checkpoint { applied_index: 9, compact_revision: -1, ..Checkpoint::default() }).expect("written");
        disk.paths().iter().filter_map(|path| disk.contents(path)).collect()
    })
}

/// A part of one of the files: mostly from one mark to another, so that what it holds is whole. Never empty.
fn fragment_of(random: &mut SeededRandom, files: &[Vec<u8>]) -> Vec<u8> {
    let files: Vec<&Vec<u8>> = files.iter().filter(|file| !file.is_empty()).collect();
    if files.is_empty() {
        return b"QSEG".to_vec();
    }
    let file = files[random.below(files.len() as u64) as usize];
    let marks = marks(file);
    let mut place = |end: usize| match random.one_in(4) {
        true => random.below(end as u64) as usize,
        false => marks[random.below(marks.len() as u64) as usize].min(end),
    };
    let start = place(file.len() - 1);
    let end = place(file.len()).max(start + 1).min(start + FRAGMENT_BYTES_MAX);
    file[start..end].to_vec()
}

/// Where the parts of a file begin: of a segment the header, each record, the footer and the trailer.
fn marks(file: &[u8]) -> Vec<usize> {
    let mut marks = vec![0, file.len(), file.len().saturating_sub(TRAILER_BYTES)];
    let mut place = SEGMENT_HEADER_BYTES;
    while let Some(head) = file.get(place..place + 8) {
        marks.push(place);
        let length = 8 + u32::from_le_bytes([head[4], head[5], head[6], head[7]]) as usize;
        match file.get(place..place.saturating_add(length)) {
            Some(record) if record[..4] == crc32c::crc32c(&record[4..]).to_le_bytes() => place += length,
            _ => break,
        }
    }
    marks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_hold_whole_records_and_pieces_of_every_kind() {
        let mut hostile = HostileContents::new(1);
        let values: Vec<Bytes> = (0..2_000).map(|_| hostile.value("usual")).collect();
        for part in ["usual", "QSEG", "QIDX", "QCUR", "QCKP", "forged"] {
            assert!(values.iter().any(|value| value.windows(part.len()).any(|at| at == part.as_bytes())), "{part}");
        }
        let begins_with_record =
            |value: &&Bytes| marks(&[&[0; SEGMENT_HEADER_BYTES][..], &value[..]].concat()).len() > 4;
        assert!(values.iter().filter(begins_with_record).count() > 20);
        let ids: std::collections::BTreeSet<i64> = (0..5).map(|id| hostile.id(id)).collect();
        assert!(ids.len() == 5 && ids.contains(&0));
        let mut usual = HostileContents::new(2);
        assert!((0..100).all(|_| usual.value("usual") == "usual" && usual.key("k") == "k"));
    }
}
