//! Compares the reported status with the result of a restore, while objects, keys, storages and clusters are tampered
//! with.

use crate::cluster::TestCluster;
use quorate_backup::base;
use quorate_backup::chunk::ChunkEncoder;
use quorate_backup::key::Key;
use quorate_backup::memory_storage::{Fault, MemoryStorage};
use quorate_backup::names::{LogName, ObjectName, directory};
use quorate_backup::retention::PruneJob;
use quorate_backup::storage::{ObjectStorage, StorageError};
use quorate_backup::target::Target;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupRetention, BackupSeries, DigestCheck, DigestReport, FeatureLevelSet};
use quorate_testing::SeededRandom;
use rand::SeedableRng;
use rand::rngs::StdRng;

/// Within this time status must have noticed, s.
const NOTICE_S: i64 = 100;

/// A cluster whose backup has a copy and some objects of the log.
pub(crate) fn running(seed: u64, encrypted: bool) -> (TestCluster, SeededRandom) {
    let (mut cluster, mut random) = (TestCluster::new(seed, encrypted), SeededRandom::new(seed));
    write_changes(&mut cluster, &mut random, 4);
    assert_eq!(cluster.health(), Default::default());
    (cluster, random)
}

pub(crate) fn write_changes(cluster: &mut TestCluster, random: &mut SeededRandom, rounds: usize) {
    for _ in 0..rounds {
        (0..3).for_each(|_| cluster.change(random));
        cluster.commit_time_mark();
        cluster.advance(4, random);
    }
}

/// Does one thing to the objects. Returns its name.
fn tamper(storage: &MemoryStorage, random: &mut SeededRandom) -> &'static str {
    let names: Vec<String> = storage.list("").unwrap().into_iter().map(|object| object.name).collect();
    let mut pick = || &names[random.below(names.len() as u64) as usize];
    let (one, other) = (pick(), pick());
    let (bytes, others) = (storage.contents(one).unwrap(), storage.contents(other));
    let position = random.below(bytes.len().max(1) as u64) as usize;

    match (random.below(6), ObjectName::parse(one)) {
        (0, _) => {
            storage.remove(&names).unwrap();
            "emptied"
        }
        (1, _) => {
            storage.overwrite(one, Some(bytes.slice(..position)));
            "cut"
        }
        (2, _) if !bytes.is_empty() => {
            let mut changed = bytes.to_vec();
            changed[position] ^= 4;
            storage.overwrite(one, Some(changed.into()));
            "changed"
        }
        (3, _) => {
            storage.overwrite(one, others);
            storage.overwrite(other, Some(bytes));
            "swapped"
        }
        (4, Some((directory, ObjectName::Log(log)))) => {
            storage.overwrite(
                &ObjectName::Log(LogName { last: log.last + random.below(30), unix_s: log.unix_s + 1, ..log })
                    .path(directory),
                Some(bytes),
            );
            "duplicated"
        }
        _ => {
            storage.overwrite(one, None);
            "deleted"
        }
    }
}

#[test]
fn whatever_happens_to_the_objects_status_tells_the_truth_and_the_backup_recovers() {
    let mut losses = 0;
    for seed in 0..40 {
        let (mut cluster, mut random) = running(seed, seed % 2 == 0);
        for step in 0..4 {
            let what = tamper(&cluster.storage, &mut random);
            let case = format!("seed {seed}, step {step}, {what}");
            // Until the members notice, a restore may fail, but it gives nothing that the cluster never had.
            if let Ok(end) = cluster.restore(Target::End) {
                assert!(cluster.history.values().any(|known| known.digest == end.digest), "{case}");
            }

            if random.one_in(2) {
                cluster.machines[random.below(2) as usize].worker = None;
            }
            let rounds = random.below(3) as usize;
            write_changes(&mut cluster, &mut random, rounds);
            cluster.advance(NOTICE_S, &mut random);

            assert_eq!(cluster.health().problem, None, "{case}");
            cluster.assert_restored(&case);
            for revision in [cluster.mark().verified_base.unwrap().revision, cluster.newest().revision] {
                let found =
                    cluster.restore(Target::Revision(revision)).unwrap_or_else(|error| panic!("{case}: {error}"));
                assert_eq!(found.revision, revision, "{case}");
            }
            write_changes(&mut cluster, &mut random, 2);
        }
        losses += usize::from(!cluster.health().warnings.is_empty());
    }
    assert!(losses > 30, "{losses} runs told of a loss");
}

#[test]
fn a_loss_that_cannot_be_repaired_stays_a_problem() {
    let (mut cluster, mut random) = running(1, false);
    cluster
        .storage
        .overwrite(&cluster.stored_series().object(ObjectName::Base(cluster.stored_series().bases[0])).name, None);
    cluster.storage.fail(Fault::Refused);
    cluster.advance(25, &mut random);

    for _ in 0..200 {
        cluster.advance(1, &mut random);
        assert!(cluster.health().problem.is_some(), "at {}", cluster.unix_s);
    }
}

#[test]
fn a_copy_that_cannot_be_read_is_replaced() {
    let (mut cluster, mut random) = running(1, false);
    cluster.storage.fail_reads(
        &cluster.stored_series().object(ObjectName::Base(cluster.stored_series().bases[0])).name,
        Some(StorageError::Refused("archived".to_owned())),
    );
    cluster.advance(3 * NOTICE_S, &mut random);
    assert_eq!(cluster.health().problem, None);
    cluster.assert_restored("from a new copy");
}

#[test]
fn another_member_takes_over_if_the_storage_refuses_only_the_uploader() {
    let (mut cluster, mut random) = running(1, false);
    let refusing = MemoryStorage::default();
    refusing.fail(Fault::Refused);
    cluster.machines[0].storage = refusing;

    write_changes(&mut cluster, &mut random, 6);
    assert_eq!(cluster.mark().member, 2);
    cluster.assert_restored("taken over");
}

#[test]
fn members_that_do_not_share_the_destination_are_a_problem() {
    let (mut cluster, mut random) = running(1, false);
    cluster.machines[1].storage = MemoryStorage::default();
    cluster.advance(30, &mut random);
    assert!(cluster.health().problem.unwrap().contains("do not share"));

    cluster.machines[1].storage = cluster.storage.clone();
    cluster.advance(10, &mut random);
    assert_eq!(cluster.health(), Default::default());
}

#[test]
fn a_member_with_another_key_uploads_nothing() {
    let other = || Some(Key::of(&[b'o'; 32]).unwrap());
    for (encrypted, key) in [(true, other()), (true, None), (false, other())] {
        let (mut cluster, mut random) = running(1, encrypted);
        (cluster.machines[0].member.key, cluster.machines[0].worker) = (key.clone(), None);
        write_changes(&mut cluster, &mut random, 8);
        let health = cluster.health();
        assert!(health.problem.is_none() && health.warnings[0].contains("--quorate-backup-key-file"), "{health:?}");
        cluster.assert_restored("by the other member");

        let objects = cluster.stored_series().objects;
        (cluster.machines[1].member.key, cluster.machines[1].worker) = (key, None);
        write_changes(&mut cluster, &mut random, 8);
        assert!(cluster.health().problem.unwrap().contains("--quorate-backup-key-file"));
        assert_eq!(cluster.stored_series().objects, objects);
    }
}

#[test]
fn of_a_cluster_and_its_clone_only_one_goes_on() {
    for seed in 0..30 {
        let (mut original, mut random) = running(seed, false);
        let (mut clone, mut clones_random) = (original.cloned(), SeededRandom::new(1_000 + seed));
        let has_moved = seed % 2 == 0;
        if has_moved {
            clone.machines.iter_mut().for_each(|machine| machine.member.location_hash += 70);
            // The original is down for a while.
            clone.advance(30, &mut clones_random);
            original.unix_s += 30;
        }

        for _ in 0..NOTICE_S {
            for (cluster, random) in [(&mut clone, &mut clones_random), (&mut original, &mut random)] {
                if random.one_in(4) {
                    cluster.change(random);
                }
                if random.one_in(3) { cluster.unix_s += 1 } else { cluster.advance(1, random) }
            }
        }
        original.advance(30, &mut random);
        clone.advance(30, &mut clones_random);

        let safe: Vec<&TestCluster> =
            [&original, &clone].into_iter().filter(|cluster| cluster.health().problem.is_none()).collect();
        assert!(safe.len() <= 1, "seed {seed}");
        safe.iter().for_each(|cluster| cluster.assert_restored(&format!("seed {seed}")));
        assert!(!has_moved || clone.mark().has_foreign_writer && original.health().problem.is_none(), "seed {seed}");
    }
}

#[test]
fn a_cluster_prunes_nothing_of_another() {
    let (mut cluster, mut random) = running(1, false);
    let begun_s = cluster.unix_s;
    cluster.advance(200, &mut random);
    let series = |series_id, lineage, unix_s| BackupSeries {
        series_id,
        lineage,
        unix_s,
        retention: Some(BackupRetention::default()),
        ..BackupSeries::default()
    };
    let copy = |series: &BackupSeries| {
        let encoder = &mut ChunkEncoder { key: None, random: StdRng::seed_from_u64(0) };
        base::write(&cluster.storage, series, 1, &cluster.machines[0].store.point_in_time(), cluster.unix_s, encoder)
            .unwrap();
    };
    let prune = |series: &BackupSeries, now_s| {
        PruneJob { series: series.clone(), now_s, ..PruneJob::default() }.execute(&cluster.storage).unwrap()
    };
    let is_there = || !cluster.storage.list(&directory(&cluster.series)).unwrap().is_empty();

    // The second shares the lineage, as a clone does that was given a series of its own.
    for other in [series(97, 97, begun_s), series(98, cluster.series.series_id, begun_s)] {
        copy(&other);
        assert_eq!(prune(&other, cluster.unix_s + 10).objects, 0);
    }

    let successor = series(99, cluster.series.series_id, cluster.unix_s);
    prune(&successor, cluster.unix_s + 1_000);
    assert!(is_there(), "the successor has no copy yet");
    copy(&successor);
    prune(&successor, cluster.unix_s + 1_000);
    assert!(!is_there());
}

#[test]
fn a_copy_that_is_ahead_of_the_log_is_no_loss() {
    let (mut cluster, mut random) = running(1, false);
    let verified_base = cluster.mark().verified_base;
    cluster.change(&mut random);
    let encoder = &mut ChunkEncoder { key: None, random: StdRng::seed_from_u64(0) };
    base::write(
        &cluster.storage,
        &cluster.series,
        1,
        &cluster.machines[0].store.point_in_time(),
        cluster.unix_s,
        encoder,
    )
    .unwrap();
    cluster.machines[0].worker.as_mut().unwrap().record_base(Default::default(), Ok(()));

    cluster.advance(5, &mut random);
    assert_eq!((cluster.health(), cluster.mark().verified_base), (Default::default(), verified_base));
}

#[test]
fn an_uploader_with_a_gap_in_its_log_gives_way_to_a_member_without() {
    let (mut cluster, mut random) = running(1, false);
    cluster.storage.fail(Fault::Refused);
    (0..150).for_each(|_| cluster.change(&mut random));
    cluster.advance(5, &mut random);
    cluster.machines[0].truncate_log(0);
    cluster.machines[0].worker = None;

    cluster.storage.fail(Fault::None);
    cluster.advance(60, &mut random);
    assert_eq!(
        (cluster.mark().member, cluster.stored_series().restorable_ranges().len(), cluster.health()),
        (2, 1, Default::default())
    );
}

#[test]
fn a_copy_from_a_member_that_had_diverged_is_replaced() {
    let (mut cluster, mut random) = running(1, false);
    cluster.commit(vec![Operation::FeatureLevelSet(FeatureLevelSet { level: 6, timeline: 1 })]);
    let mut diverged = cluster.cloned();
    diverged.change(&mut random);
    diverged.copy();
    write_changes(&mut cluster, &mut random, 8);
    assert!(cluster.restore(Target::End).unwrap_err().to_string().contains("differs"));

    cluster.commit(vec![Operation::DigestCheck(DigestCheck::default())]);
    let index = cluster.entries.len() as u64;
    let report = |member_id| Operation::DigestReport(DigestReport { index, member_id, digest: member_id });
    cluster.commit(vec![report(1), report(2)]);
    assert!(cluster.health().problem.is_some());

    cluster.advance(NOTICE_S, &mut random);
    assert_eq!(cluster.health(), Default::default());
    cluster.assert_restored("after the check");

    let copies = cluster.stored_series().bases;
    cluster.advance(NOTICE_S, &mut random);
    assert_eq!(cluster.stored_series().bases, copies, "the copying ends");
}
