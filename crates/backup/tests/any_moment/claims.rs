//! Compares the reported status with the result of a restore, while objects, keys, storages and clusters are tampered
//! with.

use crate::scene::Scene;
use quorate_backup::base;
use quorate_backup::choice::Target;
use quorate_backup::key::Key;
use quorate_backup::memory_storage::{Fault, MemoryStorage};
use quorate_backup::names::{LogName, Name, directory};
use quorate_backup::piece::Press;
use quorate_backup::retention::Pruning;
use quorate_backup::storage::{ObjectStorage, StorageError};
use quorate_proto::quoratepb::{BackupRetention, BackupSeries};
use quorate_testing::SeededRandom;
use rand::SeedableRng;
use rand::rngs::StdRng;

/// Within this time status must have noticed, s.
const NOTICE_S: i64 = 100;

/// A cluster whose backup has a copy and some objects of the log.
pub(crate) fn running(seed: u64, encrypted: bool) -> (Scene, SeededRandom) {
    let (mut scene, mut random) = (Scene::new(seed, encrypted), SeededRandom::new(seed));
    work(&mut scene, &mut random, 4);
    assert_eq!(scene.health(), Default::default());
    (scene, random)
}

pub(crate) fn work(scene: &mut Scene, random: &mut SeededRandom, rounds: usize) {
    for _ in 0..rounds {
        (0..3).for_each(|_| scene.change(random));
        scene.note_time();
        scene.pass(4, random);
    }
}

/// Does one thing to the objects. Returns its name.
fn tamper(storage: &MemoryStorage, random: &mut SeededRandom) -> &'static str {
    let names: Vec<String> = storage.list("").unwrap().into_iter().map(|object| object.name).collect();
    let mut pick = || &names[random.below(names.len() as u64) as usize];
    let (one, other) = (pick(), pick());
    let (bytes, others) = (storage.contents(one).unwrap(), storage.contents(other));
    let position = random.below(bytes.len().max(1) as u64) as usize;

    match (random.below(6), Name::read(one)) {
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
        (4, Some((directory, Name::Log(log)))) => {
            storage.overwrite(
                &Name::Log(LogName { last: log.last + random.below(30), unix_s: log.unix_s + 1, ..log })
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
        let (mut scene, mut random) = running(seed, seed % 2 == 0);
        for step in 0..4 {
            let what = tamper(&scene.storage, &mut random);
            let case = format!("seed {seed}, step {step}, {what}");
            // Until the members notice, a restore may fail, but it gives nothing that the cluster never had.
            if let Ok(end) = scene.restore(Target::End) {
                assert!(scene.history.values().any(|known| known.digest == end.digest), "{case}");
            }

            if random.one_in(2) {
                scene.machines[random.below(2) as usize].shipper = None;
            }
            let rounds = random.below(3) as usize;
            work(&mut scene, &mut random, rounds);
            scene.pass(NOTICE_S, &mut random);

            assert_eq!(scene.health().problem, None, "{case}");
            scene.assert_restored(&case);
            for revision in [scene.mark().proven.unwrap().revision, scene.newest().revision] {
                assert_eq!(
                    scene.restore(Target::Revision(revision)).map(|found| found.revision),
                    Ok(revision),
                    "{case}"
                );
            }
            work(&mut scene, &mut random, 2);
        }
        losses += usize::from(!scene.health().warnings.is_empty());
    }
    assert!(losses > 30, "{losses} runs told of a loss");
}

#[test]
fn a_loss_that_cannot_be_repaired_stays_a_problem() {
    let (mut scene, mut random) = running(1, false);
    scene.storage.overwrite(&scene.run().object(Name::Base(scene.run().bases[0])).name, None);
    scene.storage.fail(Fault::Refused);
    scene.pass(25, &mut random);

    for _ in 0..200 {
        scene.pass(1, &mut random);
        assert!(scene.health().problem.is_some(), "at {}", scene.unix_s);
    }
}

#[test]
fn a_copy_that_cannot_be_read_is_replaced() {
    let (mut scene, mut random) = running(1, false);
    scene.storage.lock(
        &scene.run().object(Name::Base(scene.run().bases[0])).name,
        Some(StorageError::Refused("archived".to_owned())),
    );
    scene.pass(3 * NOTICE_S, &mut random);
    assert_eq!(scene.health().problem, None);
    scene.assert_restored("from a new copy");
}

#[test]
fn another_member_takes_over_if_the_storage_refuses_only_the_uploader() {
    let (mut scene, mut random) = running(1, false);
    let refusing = MemoryStorage::default();
    refusing.fail(Fault::Refused);
    scene.machines[0].storage = refusing;

    work(&mut scene, &mut random, 6);
    assert_eq!(scene.mark().member, 2);
    scene.assert_restored("taken over");
}

#[test]
fn members_that_do_not_share_the_place_are_a_problem() {
    let (mut scene, mut random) = running(1, false);
    scene.machines[1].storage = MemoryStorage::default();
    scene.pass(30, &mut random);
    assert!(scene.health().problem.unwrap().contains("do not share"));

    scene.machines[1].storage = scene.storage.clone();
    scene.pass(10, &mut random);
    assert_eq!(scene.health(), Default::default());
}

#[test]
fn a_member_with_another_key_uploads_nothing() {
    let other = || Some(Key::of(&[b'o'; 32]).unwrap());
    for (encrypted, key) in [(true, other()), (true, None), (false, other())] {
        let (mut scene, mut random) = running(1, encrypted);
        (scene.machines[0].member.key, scene.machines[0].shipper) = (key.clone(), None);
        work(&mut scene, &mut random, 8);
        let health = scene.health();
        assert!(health.problem.is_none() && health.warnings[0].contains("--quorate-backup-key-file"), "{health:?}");
        scene.assert_restored("by the other member");

        let objects = scene.run().objects;
        (scene.machines[1].member.key, scene.machines[1].shipper) = (key, None);
        work(&mut scene, &mut random, 8);
        assert!(scene.health().problem.unwrap().contains("--quorate-backup-key-file"));
        assert_eq!(scene.run().objects, objects);
    }
}

#[test]
fn of_a_cluster_and_its_clone_only_one_goes_on() {
    for seed in 0..30 {
        let (mut original, mut random) = running(seed, false);
        let (mut clone, mut clones_random) = (original.cloned(), SeededRandom::new(1_000 + seed));
        let has_moved = seed % 2 == 0;
        if has_moved {
            clone.machines.iter_mut().for_each(|machine| machine.member.home += 70);
            // The original is down for a while.
            clone.pass(30, &mut clones_random);
            original.unix_s += 30;
        }

        for _ in 0..NOTICE_S {
            for (scene, random) in [(&mut clone, &mut clones_random), (&mut original, &mut random)] {
                if random.one_in(4) {
                    scene.change(random);
                }
                if random.one_in(3) { scene.unix_s += 1 } else { scene.pass(1, random) }
            }
        }
        original.pass(30, &mut random);
        clone.pass(30, &mut clones_random);

        let safe: Vec<&Scene> =
            [&original, &clone].into_iter().filter(|scene| scene.health().problem.is_none()).collect();
        assert!(safe.len() <= 1, "seed {seed}");
        safe.iter().for_each(|scene| scene.assert_restored(&format!("seed {seed}")));
        assert!(!has_moved || clone.mark().is_taken_over && original.health().problem.is_none(), "seed {seed}");
    }
}

#[test]
fn a_cluster_prunes_nothing_of_another() {
    let (mut scene, mut random) = running(1, false);
    let begun_s = scene.unix_s;
    scene.pass(200, &mut random);
    let series = |run, lineage, unix_s| BackupSeries {
        run,
        lineage,
        unix_s,
        retention: Some(BackupRetention::default()),
        ..BackupSeries::default()
    };
    let copy = |series: &BackupSeries| {
        let press = &mut Press { key: None, random: StdRng::seed_from_u64(0) };
        base::write(&scene.storage, series, 1, &scene.machines[0].store.point_in_time(), scene.unix_s, press).unwrap();
    };
    let prune = |series: &BackupSeries, now_s| {
        Pruning { series: series.clone(), now_s, ..Pruning::default() }.run(&scene.storage).unwrap()
    };
    let is_there = || !scene.storage.list(&directory(&scene.series)).unwrap().is_empty();

    // The second shares the lineage, as a clone does that was given a series of its own.
    for other in [series(97, 97, begun_s), series(98, scene.series.run, begun_s)] {
        copy(&other);
        assert_eq!(prune(&other, scene.unix_s + 10).objects, 0);
    }

    let successor = series(99, scene.series.run, scene.unix_s);
    prune(&successor, scene.unix_s + 1_000);
    assert!(is_there(), "the successor has no copy yet");
    copy(&successor);
    prune(&successor, scene.unix_s + 1_000);
    assert!(!is_there());
}

#[test]
fn a_copy_that_is_ahead_of_the_log_is_no_loss() {
    let (mut scene, mut random) = running(1, false);
    let proven = scene.mark().proven;
    scene.change(&mut random);
    let press = &mut Press { key: None, random: StdRng::seed_from_u64(0) };
    base::write(&scene.storage, &scene.series, 1, &scene.machines[0].store.point_in_time(), scene.unix_s, press)
        .unwrap();
    scene.machines[0].shipper.as_mut().unwrap().copied(Default::default(), Ok(()));

    scene.pass(5, &mut random);
    assert_eq!((scene.health(), scene.mark().proven), (Default::default(), proven));
}

#[test]
fn an_uploader_with_a_gap_in_its_log_gives_way_to_a_member_without() {
    let (mut scene, mut random) = running(1, false);
    scene.storage.fail(Fault::Refused);
    (0..150).for_each(|_| scene.change(&mut random));
    scene.pass(5, &mut random);
    scene.machines[0].tidy(0);
    scene.machines[0].shipper = None;

    scene.storage.fail(Fault::None);
    scene.pass(60, &mut random);
    assert_eq!((scene.mark().member, scene.run().stretches().len(), scene.health()), (2, 1, Default::default()));
}
