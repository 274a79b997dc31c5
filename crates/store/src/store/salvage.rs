//! The history of a store that is damaged, as far as it can be read.
//!
//! For a member that has no others to ask, and offline only. Owns what stands for a record that is lost: a deletion of its key at
//! the same revision, so that no older value passes for the newest. Does not own how records are found
//! (`revlog::salvage`). Invariant: what is lost is known before anything is made of the rest.

use crate::error::DiskError;
use crate::storage::disk::Disk;
use crate::storage::key_index::{KeyIndex, Version};
use crate::storage::persist::StoreFolder;
use crate::storage::revlog::{Record, Salvaged, salvage};
use bytes::Bytes;
use prost::Message;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quoratepb::Checkpoint;
use std::sync::Arc;

/// What cannot be read any more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// Keys whose newest value is lost, with its revision. They are deleted at that revision.
    pub keys: Vec<(Bytes, i64)>,
    /// Older values of keys whose newest one is there.
    pub versions: u64,
    /// Bytes of which nobody knows what they were: file, offset, length.
    pub gaps: Vec<(String, u64, u64)>,
}

/// A damaged store.
pub struct Salvage {
    disk: Arc<dyn Disk>,
    folder: String,
    checkpoint: Checkpoint,
    losses: Losses,
    keys: u64,
}

impl Salvage {
    /// Reads the store below `root` once, to learn what is lost. Its checkpoint must be whole; `None`: there is no store.
    pub fn open(disk: Arc<dyn Disk>, root: &str) -> Result<Option<Self>, DiskError> {
        let (home, checkpoint) = StoreFolder::open(disk.clone(), root)?;
        let Some(checkpoint) = checkpoint else { return Ok(None) };
        let folder = home.folder();
        let (mut index, mut lost, mut losses) = (KeyIndex::new(), Vec::new(), Losses::default());
        salvage(&*disk, &folder, &checkpoint.segments, checkpoint.revision, &mut |found| {
            let (revision, fields, is_there) = match found {
                Salvaged::Record { revision, deletion, fields, .. } => (revision, fields, !deletion),
                Salvaged::Lost { revision, deletion, fields } => {
                    if !deletion {
                        lost.push((Bytes::copy_from_slice(fields.key), revision.main));
                    }
                    (revision, fields, false)
                }
                Salvaged::Gap { path, offset, bytes } => {
                    losses.gaps.push((path, offset, bytes));
                    return Ok(());
                }
            };
            let (create_revision, version) = if is_there { (fields.create_revision, fields.version) } else { (0, 0) };
            index.append(fields.key, Version { create_revision, version, ..Version::deletion(revision) });
            Ok(())
        })?;
        for (key, revision) in lost {
            if index.get(&key).last().is_some_and(|newest| newest.main == revision) {
                losses.keys.push((key, revision));
            } else {
                losses.versions += 1;
            }
        }
        losses.keys.sort_unstable();
        Ok(Some(Self { disk, folder, checkpoint, losses, keys: index.live() }))
    }

    /// What the store says of itself beside its records.
    pub fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// What is lost.
    pub fn losses(&self) -> &Losses {
        &self.losses
    }

    /// Keys that exist and can be read.
    pub fn keys(&self) -> u64 {
        self.keys
    }

    /// Tells every record in revision order, as [`crate::store::seed::StoreSeed::append`] takes them.
    pub fn each(&self, take: &mut dyn FnMut(Record) -> Result<(), DiskError>) -> Result<(), DiskError> {
        let (segments, newest) = (&self.checkpoint.segments, self.checkpoint.revision);
        salvage(&*self.disk, &self.folder, segments, newest, &mut |found| match found {
            Salvaged::Record { revision, deletion, key_value, author, .. } => take(Record {
                revision,
                deletion,
                key_value: Bytes::copy_from_slice(key_value),
                author: Bytes::copy_from_slice(author),
            }),
            Salvaged::Lost { revision, fields, .. } => {
                let key = Bytes::copy_from_slice(fields.key);
                let key_value = KeyValue { key, ..KeyValue::default() }.encode_to_vec().into();
                take(Record { revision, deletion: true, key_value, author: Bytes::new() })
            }
            Salvaged::Gap { .. } => Ok(()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::revision::Revision;
    use crate::storage::revlog::{RECORD_OVERHEAD, RevLogConfig, segment_path};
    use crate::store::seed::StoreSeed;
    use crate::store::{Bootstrap, Store, StoreConfig};
    use quorate_proto::etcdserverpb::RangeRequest;
    use quorate_testing::{HostileContents, MemoryDisk, SeededRandom, forged_record, key_like_a_record};
    use std::collections::BTreeMap;

    const CONFIG: RevLogConfig = RevLogConfig { segment_bytes: 1_500, buffer_bytes: 100 };
    const NEWEST: i64 = 61;
    const AUTHOR: &[u8] = b"me";
    /// From a record's first byte to its value, and to its length.
    const VALUE_OFFSET: u64 = (RECORD_OVERHEAD + 1 + AUTHOR.len()) as u64 + 12;
    const LENGTH_OFFSET: u64 = 4;

    /// Three keys in turn, again and again, and one that is written once; the records fill several segments.
    fn written() -> (Arc<MemoryDisk>, Checkpoint) {
        let disk = Arc::new(MemoryDisk::new());
        let mut seed = StoreSeed::begin(disk.clone(), "store", CONFIG).expect("begun");
        for main in 2..=NEWEST {
            let key = if main == 10 { "k9".into() } else { format!("k{}", main % 3).into() };
            let value = vec![main as u8; 30].into();
            let key_value = KeyValue { key, create_revision: main, mod_revision: main, version: 1, value, lease: 0 };
            let key_value = key_value.encode_to_vec().into();
            let record =
                Record { revision: Revision { main, sub: 0 }, deletion: false, key_value, author: AUTHOR.into() };
            seed.append_record(&record).expect("in order");
        }
        let checkpoint = seed.finish(Checkpoint { compact_revision: -1, ..Checkpoint::default() }).expect("finished");
        let sealed: Vec<bool> = checkpoint.segments.iter().map(|segment| segment.sealed).collect();
        assert_eq!(sealed, [true, true, false]);
        (disk, checkpoint)
    }

    /// Where the record of a revision lies: its value is made of the revision's byte.
    fn find(disk: &MemoryDisk, path: &str, main: i64) -> Option<u64> {
        let file = disk.open(path).expect("a segment");
        let mut bytes = vec![0; file.len().expect("a length") as usize];
        file.read_at(&mut bytes, 0).expect("read");
        let at = bytes.windows(30).position(|value| value == [main as u8; 30])?;
        Some(at as u64 - VALUE_OFFSET)
    }

    /// Damages a byte of the records of these revisions, makes a new store of what is left, and answers what was lost and what
    /// is there.
    fn saved(damaged: &[(i64, u64)]) -> (Losses, Vec<(String, i64)>) {
        let (disk, checkpoint) = written();
        let (home, _) = StoreFolder::open(disk.clone(), "store").expect("a store");
        for &(main, byte) in damaged {
            let mut paths = checkpoint.segments.iter().map(|segment| segment_path(&home.folder(), segment.id));
            let found = paths.find_map(|path| find(&disk, &path, main).map(|at| (path, at)));
            let (path, at) = found.expect("the record");
            disk.open(&path).expect("a segment").write_at(&[0xee], at + byte).expect("written");
        }
        let salvage = Salvage::open(disk, "store").expect("read").expect("a store");
        let new = Arc::new(MemoryDisk::new());
        let mut seed = StoreSeed::begin(new.clone(), "store", CONFIG).expect("begun");
        let mut take = |record: Record| {
            assert_eq!(record.author, if record.deletion { b"" } else { AUTHOR });
            seed.append_record(&record)
        };
        salvage.each(&mut take).expect("in order");
        seed.finish(salvage.checkpoint().clone()).expect("finished");
        let store = Store::open(new, "store", StoreConfig { revlog: CONFIG }, Bootstrap::default()).expect("a store");
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
        let kvs = store.reader().range(&all).expect("read").items.decode().expect("whole");
        assert_eq!((kvs.len() as u64, store.reader().revision()), (salvage.keys(), NEWEST));
        let found = kvs.iter().map(|kv| (String::from_utf8_lossy(&kv.key).into_owned(), kv.mod_revision)).collect();
        (salvage.losses().clone(), found)
    }

    fn keys<K: From<&'static str>>(keys: &[(&'static str, i64)]) -> Vec<(K, i64)> {
        keys.iter().map(|&(key, revision)| (key.into(), revision)).collect()
    }

    #[test]
    fn what_is_whole_is_told_as_it_is() {
        assert_eq!(saved(&[]), (Losses::default(), keys(&[("k0", 60), ("k1", 61), ("k2", 59), ("k9", 10)])));
    }

    #[test]
    fn a_footer_tells_which_key_lost_its_value() {
        let (losses, found) = saved(&[(5, VALUE_OFFSET), (6, LENGTH_OFFSET), (10, LENGTH_OFFSET), (11, VALUE_OFFSET)]);
        assert_eq!(losses, Losses { keys: keys(&[("k9", 10)]), versions: 3, ..Losses::default() });
        assert_eq!(found, keys(&[("k0", 60), ("k1", 61), ("k2", 59)]));
    }

    #[test]
    fn a_record_that_is_bounded_tells_its_key_without_a_footer() {
        let (losses, found) = saved(&[(60, VALUE_OFFSET), (61, VALUE_OFFSET)]);
        assert_eq!(losses, Losses { keys: keys(&[("k0", 60), ("k1", 61)]), ..Losses::default() });
        assert_eq!(found, keys(&[("k2", 59), ("k9", 10)]));
    }

    #[test]
    fn behind_bytes_that_tell_nothing_records_are_found_again() {
        let (losses, found) = saved(&[(60, LENGTH_OFFSET)]);
        assert_eq!((losses.keys.len(), losses.versions, losses.gaps.len()), (0, 0, 1));
        assert_eq!(losses.gaps[0].2, VALUE_OFFSET + 30);
        assert_eq!(found, keys(&[("k0", 57), ("k1", 61), ("k2", 59), ("k9", 10)]));
    }

    /// A store of one growing segment. The value of the record at revision 6 holds whole records with other keys.
    fn with_records_in_a_value() -> (Arc<MemoryDisk>, String, Vec<usize>) {
        let disk = Arc::new(MemoryDisk::new());
        let config = RevLogConfig { segment_bytes: 1 << 20, buffer_bytes: 100 };
        let mut seed = StoreSeed::begin(disk.clone(), "store", config).expect("begun");
        for main in 2..12 {
            let forged = (5..10).flat_map(|main| forged_record(main, "forged")).collect::<Vec<u8>>();
            let value = if main == 6 { forged.into() } else { "usual".into() };
            let (key, lease) = (format!("k{main}").into(), main % 2);
            let fields = KeyValue { key, create_revision: main, mod_revision: main, version: 1, value, lease };
            seed.append(Revision { main, sub: 0 }, false, &fields.encode_to_vec()).expect("in order");
        }
        let checkpoint = seed.finish(Checkpoint { compact_revision: -1, ..Checkpoint::default() }).expect("finished");
        let path = segment_path("store/00000001", checkpoint.segments[0].id);
        let contents = disk.contents(&path).expect("a segment");
        let mut places = vec![16];
        while let Some(head) = contents.get(places[places.len() - 1]..).filter(|rest| !rest.is_empty()) {
            let length = u32::from_le_bytes(head[4..8].try_into().expect("four bytes")) as usize;
            places.push(places[places.len() - 1] + 8 + length);
        }
        (disk, path, places)
    }

    /// What is told of each key: whether it is there.
    fn told(disk: &MemoryDisk) -> Vec<(String, bool)> {
        let salvage = Salvage::open(Arc::new(disk.clone()), "store").expect("read").expect("a store");
        let mut told = Vec::new();
        let mut take = |record: Record| {
            let fields = KeyValue::decode(record.key_value).expect("a key-value");
            told.push((String::from_utf8_lossy(&fields.key).into_owned(), !record.deletion));
            Ok(())
        };
        salvage.each(&mut take).expect("read");
        told
    }

    /// A client may write anything into a value, whole records with correct checksums included. Behind a damaged record, a
    /// record counts only where the damaged one is known to end before it.
    #[test]
    fn records_within_a_value_are_never_told() {
        let (disk, path, places) = with_records_in_a_value();
        let whole = disk.contents(&path).expect("a segment");
        let (start, end) = (places[4], places[5]);
        for first in start..end {
            for length in [1, 4, 8, 20, 60, 200] {
                let mut damaged = whole.clone();
                damaged[first..(first + length).min(end)].iter_mut().for_each(|byte| *byte ^= 0x5a);
                disk.overwrite(&path, &damaged);
                let told = told(&disk);
                let what = format!("{length} bytes from {}: {told:?}", first - start);
                assert!(told.iter().all(|(key, _)| key != "forged"), "{what}");
                assert!((2..6).all(|main| told.contains(&(format!("k{main}"), true))), "{what}");
                // One wrong byte hides nothing of what follows, nor does any damage that is in the value only.
                let is_found = (7..12).all(|main| told.contains(&(format!("k{main}"), true)));
                assert!(is_found || (length > 1 && first < start + 40), "{what}");
            }
        }
    }

    /// A block of the disk is lost, and with it the lengths of several records. No request is so long that its value could hold what
    /// lies far behind.
    #[test]
    fn far_behind_a_lost_block_records_are_found_again() {
        let disk = Arc::new(MemoryDisk::new());
        let config = RevLogConfig { segment_bytes: 64 << 20, buffer_bytes: 1 << 20 };
        let mut seed = StoreSeed::begin(disk.clone(), "store", config).expect("begun");
        for main in 2..4_002 {
            let (key, value) = (format!("k{main}").into(), vec![7; 1_000].into());
            let fields = KeyValue { key, create_revision: main, mod_revision: main, version: 1, value, lease: 0 };
            seed.append(Revision { main, sub: 0 }, false, &fields.encode_to_vec()).expect("in order");
        }
        let checkpoint = seed.finish(Checkpoint { compact_revision: -1, ..Checkpoint::default() }).expect("finished");
        let path = segment_path("store/00000001", checkpoint.segments[0].id);
        let mut damaged = disk.contents(&path).expect("a segment");
        damaged[1 << 20..(1 << 20) + 4_096].fill(0);
        disk.overwrite(&path, &damaged);
        let salvage = Salvage::open(disk, "store").expect("read").expect("a store");
        let Losses { gaps, .. } = salvage.losses();
        assert!(gaps.len() == 1 && (2 << 20..(2 << 20) + 8_192).contains(&gaps[0].2), "{gaps:?}");
        assert!((1_900..2_000).contains(&salvage.keys()), "{} keys", salvage.keys());
    }

    /// A footer begins with a client's key, which may look like one more record. The footer's length, which is compared first,
    /// tells where the records end.
    #[test]
    fn a_key_in_a_broken_footer_is_no_record() {
        let disk = Arc::new(MemoryDisk::new());
        let mut seed = StoreSeed::begin(disk.clone(), "store", CONFIG).expect("begun");
        for main in 2..40 {
            let key = if main == 2 { key_like_a_record(30) } else { format!("k{main}").into() };
            let value = vec![7; 30].into();
            let fields = KeyValue { key, create_revision: main, mod_revision: main, version: 1, value, lease: 0 };
            seed.append(Revision { main, sub: 0 }, false, &fields.encode_to_vec()).expect("in order");
        }
        let checkpoint = seed.finish(Checkpoint { compact_revision: -1, ..Checkpoint::default() }).expect("finished");
        let path = segment_path("store/00000001", checkpoint.segments[0].id);
        let mut damaged = disk.contents(&path).expect("a segment");
        *damaged.last_mut().expect("a trailer") ^= 1;
        disk.overwrite(&path, &damaged);
        let salvage = Salvage::open(disk.clone(), "store").expect("read").expect("a store");
        assert_eq!((salvage.losses(), salvage.keys()), (&Losses::default(), 38));
        // A start makes the footer again.
        let store = Store::open(disk, "store", StoreConfig { revlog: CONFIG }, Bootstrap::default()).expect("a store");
        assert_eq!(store.reader().stats().keys, 38);
    }

    /// Random histories with contents of every kind, and random damage: what is told was written.
    #[test]
    fn nothing_is_told_that_was_not_written() {
        let (mut found, mut written) = (0, 0);
        for seed in 0..400 {
            let mut random = SeededRandom::new(seed);
            let disk = Arc::new(MemoryDisk::new());
            let mut hostile = HostileContents::new(seed).with_files_of(&disk);
            let mut history = StoreSeed::begin(disk.clone(), "store", CONFIG).expect("begun");
            let mut records = BTreeMap::new();
            for main in 2..2 + random.below(60) as i64 {
                let key = hostile.key(format!("k{}", random.below(9)));
                let (value, lease) = (hostile.value(vec![b'v'; random.below(40) as usize]), random.below(2) as i64);
                let fields = KeyValue { key, create_revision: main, mod_revision: main, version: 1, value, lease };
                let key_value = Bytes::from(fields.encode_to_vec());
                history.append(Revision { main, sub: 0 }, false, &key_value).expect("in order");
                records.insert(main, (fields.key, key_value));
            }
            let checkpoint = Checkpoint { compact_revision: -1, ..Checkpoint::default() };
            history.finish(checkpoint).expect("finished");
            let segments: Vec<String> = disk.paths().into_iter().filter(|path| path.ends_with(".seg")).collect();
            for _ in 0..random.below(3) {
                let Some(path) = segments.get(random.below(4) as usize) else { continue };
                let mut damaged = disk.contents(path).expect("a segment");
                let first = 16 + random.below(damaged.len() as u64 - 16) as usize;
                let length_max = [1, 8, 300][random.below(3) as usize];
                let length = 1 + random.below(length_max) as usize;
                let end = damaged.len().min(first + length);
                damaged[first..end].iter_mut().for_each(|byte| *byte ^= 0x11);
                disk.overwrite(path, &damaged);
            }
            let salvage = Salvage::open(disk, "store").expect("read").expect("a store");
            let mut take = |record: Record| {
                let (key, key_value) = records.get(&record.revision.main).expect("a revision that was written");
                if !record.deletion {
                    assert_eq!(record.key_value, key_value, "seed {seed}, {:?}", record.revision);
                    found += 1;
                }
                // The key of a record whose value is lost may be damaged, too, but is no other one.
                let told = KeyValue::decode(record.key_value).expect("a key-value").key;
                assert_eq!(told.len(), key.len(), "seed {seed}, {:?}: {told:?} for {key:?}", record.revision);
                Ok(())
            };
            salvage.each(&mut take).expect("read");
            written += records.len();
        }
        assert!(found * 10 > written * 9, "{found} records of {written}");
    }
}
