//! Tests the salvage of damaged segments, with and without a list of their records.

use super::*;
use crate::storage::revlog::{RECORD_OVERHEAD, RevLogConfig, segment_path};
use crate::store::builder::{StoreBuilder, amend};
use crate::store::{Bootstrap, Store, StoreConfig};
use prost::Message;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::mvccpb::KeyValue;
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
    let mut seed = StoreBuilder::begin(disk.clone(), "store", CONFIG).expect("begun");
    for main in 2..=NEWEST {
        let key = if main == 10 { "k9".into() } else { format!("k{}", main % 3).into() };
        let value = vec![main as u8; 30].into();
        let key_value = KeyValue { key, create_revision: main, mod_revision: main, version: 1, value, lease: 0 };
        let key_value = key_value.encode_to_vec().into();
        let record = Record { revision: Revision { main, sub: 0 }, deletion: false, key_value, author: AUTHOR.into() };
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
fn saved(is_listed: bool, damaged: &[(i64, u64)]) -> (Losses, Vec<(String, i64)>) {
    let (disk, checkpoint) = written();
    let (store_dir, _) = StoreDirectory::open(disk.clone(), "store").expect("a store");
    for &(main, byte) in damaged {
        let mut paths = checkpoint.segments.iter().map(|segment| segment_path(&store_dir.directory(), segment.id));
        let found = paths.find_map(|path| find(&disk, &path, main).map(|at| (path, at)));
        let (path, at) = found.expect("the record");
        disk.open(&path).expect("a segment").write_at(&[0xee], at + byte).expect("written");
    }
    if !is_listed {
        unlist(&disk);
    }
    let (losses, pairs) = recovered(disk);
    (losses, pairs.iter().map(|kv| (String::from_utf8_lossy(&kv.key).into_owned(), kv.mod_revision)).collect())
}

/// Makes the checkpoint like one of release 0.3, which does not list the records of the active segment.
fn unlist(disk: &MemoryDisk) {
    let clear = |segment: &mut SegmentRef| (segment.entries, segment.checksums) = Default::default();
    amend(disk.handle(), "store", |checkpoint| checkpoint.segments.iter_mut().for_each(clear)).expect("amended");
}

/// Returns the losses and the keys of a new store that is made without a log.
fn recovered(disk: Arc<MemoryDisk>) -> (Losses, Vec<KeyValue>) {
    let (salvage, new) = (Salvage::open(disk, "store").expect("a store"), MemoryDisk::new());
    let mut seed = StoreBuilder::begin(new.handle(), "store", CONFIG).expect("begun");
    let replay = salvage.copy(&[], &mut |record| seed.append_record(&record)).expect("in order");
    seed.finish(salvage.checkpoint().clone()).expect("finished");

    let mut store =
        Store::open(new.handle(), "store", StoreConfig { revlog: CONFIG }, Bootstrap::default()).expect("a store");
    let losses = replay.finish(&mut store).expect("written");
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    (losses, store.reader().range(&all).expect("read").items.decode().expect("whole"))
}

fn keys<K: From<&'static str>>(keys: &[(&'static str, i64)]) -> Vec<(K, i64)> {
    keys.iter().map(|&(key, revision)| (key.into(), revision)).collect()
}

#[test]
fn what_is_whole_is_told_as_it_is() {
    assert_eq!(saved(true, &[]), (Losses::default(), keys(&[("k0", 60), ("k1", 61), ("k2", 59), ("k9", 10)])));
}

#[test]
fn a_footer_tells_which_key_lost_its_value() {
    let (losses, found) = saved(true, &[(5, VALUE_OFFSET), (6, LENGTH_OFFSET), (10, VALUE_OFFSET), (11, VALUE_OFFSET)]);
    assert_eq!(
        losses,
        Losses { keys: keys(&[("k9", 10)]), versions: 2, rebuilt: 1, compacted: Some(62), ..Losses::default() }
    );
    assert_eq!(found, keys(&[("k0", 60), ("k1", 61), ("k2", 59)]));
}

#[test]
fn the_checkpoint_tells_the_keys_of_the_active_segment() {
    let (losses, found) = saved(true, &[(60, VALUE_OFFSET), (61, VALUE_OFFSET)]);
    assert_eq!(losses, Losses { keys: keys(&[("k0", 60), ("k1", 61)]), compacted: Some(62), ..Losses::default() });
    assert_eq!(found, keys(&[("k2", 59), ("k9", 10)]));
}

#[test]
fn a_record_that_nothing_lists_is_a_gap_whatever_its_key_seems_to_be() {
    for byte in [LENGTH_OFFSET, VALUE_OFFSET] {
        let (losses, found) = saved(false, &[(60, byte)]);
        assert_eq!((losses.keys.len(), losses.versions, losses.gaps.len()), (0, 0, 1));
        assert_eq!((losses.gaps[0].bytes, losses.gaps[0].first, losses.gaps[0].last), (VALUE_OFFSET + 30, 59, 61));
        assert_eq!(found, keys(&[("k0", 57), ("k1", 61), ("k2", 59), ("k9", 10)]));
    }
}

/// A store of one growing segment. The value of the record at revision 6 holds whole records with other keys.
fn with_records_in_a_value() -> (Arc<MemoryDisk>, String, Vec<usize>) {
    let disk = Arc::new(MemoryDisk::new());
    let config = RevLogConfig { segment_bytes: 1 << 20, buffer_bytes: 100 };
    let mut seed = StoreBuilder::begin(disk.clone(), "store", config).expect("begun");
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
    unlist(&disk);
    (disk, path, places)
}

/// Returns for each reported key whether it is there.
fn told(disk: &MemoryDisk) -> Vec<(String, bool)> {
    let salvage = Salvage::open(Arc::new(disk.clone()), "store").expect("a store");
    let mut told = Vec::new();
    let mut take = |record: Record| {
        let fields = KeyValue::decode(record.key_value).expect("a key-value");
        told.push((String::from_utf8_lossy(&fields.key).into_owned(), !record.deletion));
        Ok(())
    };
    salvage.copy(&[], &mut take).expect("read");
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
    let mut seed = StoreBuilder::begin(disk.clone(), "store", config).expect("begun");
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
    unlist(&disk);
    let (Losses { gaps, .. }, pairs) = recovered(disk);
    assert!(gaps.len() == 1 && (2 << 20..(2 << 20) + 8_192).contains(&gaps[0].bytes), "{gaps:?}");
    assert!((1_900..2_000).contains(&pairs.len()), "{} keys", pairs.len());
}

/// A footer begins with a client's key, which may look like one more record. The footer's length, which is compared first,
/// tells where the records end.
#[test]
fn a_key_in_a_broken_footer_is_no_record() {
    let disk = Arc::new(MemoryDisk::new());
    let mut seed = StoreBuilder::begin(disk.clone(), "store", CONFIG).expect("begun");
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
    let (losses, pairs) = recovered(disk.clone());
    assert_eq!((losses, pairs.len()), (Losses::default(), 38));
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
        let mut history = StoreBuilder::begin(disk.clone(), "store", CONFIG).expect("begun");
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
        if seed % 2 == 0 {
            unlist(&disk);
        }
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
        let salvage = Salvage::open(disk, "store").expect("a store");
        let mut take = |record: Record| {
            let (key, key_value) = records.get(&record.revision.main).expect("a revision that was written");
            let told = KeyValue::decode(record.key_value.clone()).expect("a key-value");
            let is_placeholder = told.key == key && told.value.iter().all(|&byte| byte == 0);
            assert!(record.key_value == key_value || is_placeholder, "seed {seed}, {:?}", record.revision);
            found += usize::from(record.key_value == key_value);
            Ok(())
        };
        salvage.copy(&[], &mut take).expect("read");
        written += records.len();
    }
    assert!(found * 10 > written * 9, "{found} records of {written}");
}
