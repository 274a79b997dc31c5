//! Two members upload one log to an object store that fails, take over from each other, and lose parts of the log. Every restore
//! point that the objects promise is restored, and compared with what the members' store was then.

mod cluster;
mod faults;
mod status;

use cluster::TestCluster;
use quorate_backup::chunk::ChunkEncoder;
use quorate_backup::memory_storage::MemoryStorage;
use quorate_backup::names::{LogName, ObjectName, directory};
use quorate_backup::storage::ObjectStorage;
use quorate_backup::target::Target;
use quorate_proto::Message;
use quorate_proto::etcdserverpb::{AuthUserAddRequest, DeleteRangeRequest, PutRequest};
use quorate_proto::quoratepb::BackupChunkHeader;
use quorate_proto::quoratepb::command::Operation;
use quorate_testing::SeededRandom;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

fn puts(count: usize) -> Vec<Operation> {
    let put = |number| PutRequest { key: format!("key-{number}").into(), value: "v".into(), ..PutRequest::default() };
    (0..count).map(put).map(Operation::Put).collect()
}

#[test]
fn every_offered_restore_point_is_restored_exactly() {
    let (mut restored, mut gaps, mut takeovers) = (0, 0, 0);
    for seed in 0..40 {
        let random = &mut SeededRandom::new(seed);
        let mut cluster = TestCluster::new(seed, seed % 3 == 0);
        let held_bytes_max = if seed % 2 == 0 { 8 << 10 } else { 1 << 30 };
        for tick in 0..60 {
            cluster.unix_s += random.below(12) as i64;
            (0..random.below(6)).for_each(|_| cluster.change(random));
            cluster.commit_time_mark();
            // Half of the members have no room for what they write meanwhile.
            cluster.tick_with_faults(random, (20..40).contains(&tick));
            cluster.machines.iter_mut().for_each(|machine| machine.truncate_log(held_bytes_max));
        }
        // The object store is well again, and the rest gets there.
        cluster.advance(300, random);
        assert_eq!(cluster.health().problem, None, "seed {seed}");
        cluster.assert_restored(&format!("seed {seed}"));

        let restorable_ranges = cluster.stored_series().restorable_ranges();
        gaps += restorable_ranges.len() - 1;
        takeovers += usize::from(cluster.mark().member == 2);
        for _ in 0..12 {
            let range = restorable_ranges[random.below(restorable_ranges.len() as u64) as usize];
            let span = (range.revision - range.from.revision) as u64;
            let wanted = range.from.revision + random.below(span + 1) as i64;
            let found =
                cluster.restore(Target::Revision(wanted)).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert_eq!(found.revision, wanted, "seed {seed}");
            // Some revisions lie within an entry, where nobody looked.
            let had = cluster.history.values().filter(|known| (known.revision, known.keys.1) == (wanted, found.keys.1));
            had.for_each(|known| assert_eq!(known.keys, found.keys, "seed {seed}, revision {wanted}"));
            let span = (range.until_s - range.since_s()) as u64;
            let wanted = range.since_s() + random.below(span + 1) as i64;
            let found = cluster.restore(Target::Time(wanted)).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert!(found.unix_s < wanted, "seed {seed}: {found:?} is later than {wanted}");
            let in_time = cluster.history.values().rfind(|known| known.unix_s < wanted).expect("there is one");
            assert!(
                in_time.digest == found.digest || wanted == in_time.unix_s + 1,
                "seed {seed}: {found:?} lacks {in_time:?}"
            );
            restored += 2;
        }
    }
    assert!(restored > 900 && gaps > 3 && takeovers > 3, "{restored} restored, {gaps} gaps, {takeovers} takeovers");
}

#[test]
fn a_period_with_wrong_clocks_affects_no_other_restore_point() {
    for (seed, ahead_s) in [(0, 600), (1, 86_400), (2, -900)] {
        let random = &mut SeededRandom::new(seed);
        let mut cluster = TestCluster::new(seed, false);
        for tick in 0..120 {
            cluster.unix_s += 3;
            cluster.ahead_s = if (20..25).contains(&tick) { ahead_s } else { 0 };
            cluster.change(random);
            cluster.commit_time_mark();
            cluster.tick_with_faults(random, false);
        }

        for wanted in [1_045, 1_120, 1_200, 1_300] {
            let found = cluster.restore(Target::Time(wanted)).expect("it is restored");
            assert!((wanted - 3..wanted).contains(&found.unix_s), "{ahead_s} s ahead: {found:?} for {wanted}");
        }
    }
}

#[test]
fn a_revision_comes_back_with_the_users_that_were_added_before_the_next() {
    let (mut cluster, random) = (TestCluster::new(1, false), &mut SeededRandom::new(1));
    let user = |name: &str| {
        Operation::AuthUserAdd(AuthUserAddRequest {
            name: name.to_owned(),
            hashed_password: "hash".to_owned(),
            ..Default::default()
        })
    };
    cluster.advance(5, random);

    let mut wanted = Vec::new();
    for name in ["a", "b"] {
        cluster.commit(puts(3));
        let absent = DeleteRangeRequest { key: "absent".into(), ..Default::default() };
        cluster.commit(vec![Operation::DeleteRange(absent), Operation::Txn(Default::default()), user(name)]);
        wanted.push(cluster.newest().clone());
    }
    cluster.advance(5, random);
    for known in wanted {
        assert_eq!(cluster.restore(Target::Revision(known.revision)).unwrap().digest, known.digest);
    }
}

#[test]
fn the_uploader_sees_only_whole_entries() {
    const COMMANDS: usize = 3_000;
    let mut cluster = TestCluster::new(1, false);
    let (reader, is_over) = (cluster.machines[0].store.reader(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Relaxed) {
                let applied = reader.backup().applied;
                assert_eq!(applied.revision, 1 + (applied.index as i64 - 1) * COMMANDS as i64);
            }
        });
        (0..5).for_each(|_| cluster.commit(puts(COMMANDS)));
        is_over.store(true, Relaxed);
    });
}

/// Release 0.2.0 noted the store as it was behind any 64 commands of the next entry.
#[test]
fn a_digest_of_the_last_release_may_be_from_the_middle_of_an_entry() {
    for (commands, is_accepted) in [(128, true), (100, false)] {
        let (mut cluster, random) = (TestCluster::new(1, false), &mut SeededRandom::new(1));
        cluster.advance(5, random);
        cluster.commit(puts(1));
        let mut halfway = cluster.cloned();
        halfway.commit(puts(commands));
        cluster.commit(puts(200));

        let (first, last) = (cluster.mark().index + 1, cluster.entries.len() as u64);
        for (first, last, noted) in [(first, last - 1, halfway.newest()), (last, last, cluster.newest())] {
            let (series_id, revision, digest, unix_s) =
                (cluster.series.series_id, noted.revision, noted.digest, cluster.unix_s);
            let entries = &cluster.entries[first as usize - 1..last as usize];
            let body: Vec<u8> = entries.iter().flat_map(Message::encode_length_delimited_to_vec).collect();
            let header =
                BackupChunkHeader { series_id, first, last, revision, digest, unix_s, ..BackupChunkHeader::default() };
            let chunk = ChunkEncoder { key: None, random: StdRng::seed_from_u64(0) }.encode(header, &body);
            cluster
                .storage
                .put(
                    &ObjectName::Log(LogName { first, last, revision, unix_s }).path(&directory(&cluster.series)),
                    chunk,
                )
                .unwrap();
        }
        assert_eq!(
            cluster.restore(Target::End).ok().map(|end| end.digest),
            is_accepted.then_some(cluster.newest().digest)
        );
    }
}

/// Backups that release 0.2.0 wrote.
#[test]
fn recorded_backups_are_read() {
    for (name, encrypted, digest) in
        [("version1", false, 14_568_416_367_357_796_229), ("version1-encrypted", true, 14_568_416_367_357_796_229)]
    {
        let directory = Path::new("tests/testdata").join(name);
        let mut cluster = TestCluster::new(7, encrypted);
        cluster.storage = MemoryStorage::default();
        for path in files(&directory) {
            let object = path.strip_prefix(&directory).expect("it is below").to_str().expect("a plain name");
            cluster.storage.put(object, std::fs::read(&path).expect("it can be read").into()).expect("it works");
        }
        let (store, reached) = cluster.restore_store(Target::End).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!((store.reader().stats().digest, reached.compared > 0), (digest, true), "{name}");
    }
}

/// The files below a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).expect("the recorded directory").flatten();
    entries.flat_map(|entry| if entry.path().is_dir() { files(&entry.path()) } else { vec![entry.path()] }).collect()
}
