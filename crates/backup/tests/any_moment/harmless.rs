//! Tests that a failing object store, a wrong clock and a full destination cost no restore points, and that an idle cluster makes
//! few requests.

use crate::claims::{running, work};
use crate::scene::Scene;
use quorate_backup::choice::{Selector, Target, WRONG_CLOCKS};
use quorate_backup::memory_storage::Fault;
use quorate_backup::names::{Name, manifest};
use quorate_backup::storage::StorageError;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupRetention, BackupSeries, Limit, LimitChange};

fn keep(scene: &mut Scene, all_s: i64) {
    let retention = Some(BackupRetention { all_s, ..BackupRetention::default() });
    scene.commit(vec![Operation::BackupSeries(Box::new(BackupSeries { retention, ..scene.series.clone() }))]);
}

fn restart(scene: &mut Scene) {
    scene.machines.iter_mut().for_each(|machine| machine.shipper = None);
}

#[test]
fn a_copy_that_cannot_be_read_for_a_while_is_not_offered_and_not_lost() {
    for error in [StorageError::Unavailable("503".to_owned()), StorageError::Refused("archived".to_owned())] {
        let (mut scene, mut random) = running(1, false);
        let (first, oldest) = (scene.run().bases[0], scene.mark().proven);
        let name = scene.run().object(Name::Base(first)).name.clone();
        scene.prunes = true;

        scene.storage.lock(&name, Some(error.clone()));
        scene.pass(200, &mut random);
        let health = scene.health();
        assert!(
            health.problem.is_none() && health.warnings.len() == 1 && health.warnings[0].contains(&error.to_string()),
            "{health:?}"
        );
        assert!(scene.mark().proven.unwrap().index > first.index);
        scene.assert_restored("from the new copy");

        scene.storage.lock(&name, None);
        scene.pass(600, &mut random);
        assert_eq!((scene.health(), scene.mark().proven), (Default::default(), oldest));
        assert!(scene.restore(Target::Revision(first.revision + 2)).is_ok());
    }
}

#[test]
fn a_clock_that_is_ahead_makes_nothing_old() {
    for is_restarted in [true, false] {
        let (mut scene, mut random) = running(1, false);
        let first = scene.run().bases[0];
        scene.prunes = true;
        scene.copy();
        keep(&mut scene, 2_000);
        scene.pass(30, &mut random);

        scene.ahead_s = 400 * 24 * 3_600;
        if is_restarted {
            restart(&mut scene);
        }
        for _ in 0..2 {
            scene.pass(500, &mut random);
            restart(&mut scene);
        }
        scene.pass(30, &mut random);
        assert!(scene.restore(Target::Revision(first.revision + 2)).is_ok());

        // The time that the members have lived through still counts.
        scene.pass(4_000, &mut random);
        assert!(!scene.run().bases.contains(&first));
    }
}

#[test]
fn a_full_place_is_pruned() {
    let (mut scene, mut random) = running(1, false);
    scene.prunes = true;
    scene.copy();
    scene.storage.fail(Fault::Full);
    restart(&mut scene);
    work(&mut scene, &mut random, 5);
    assert!(scene.health().problem.is_some() && scene.run().bases.len() == 2);

    keep(&mut scene, 1);
    scene.pass(30, &mut random);
    assert_eq!(scene.run().bases.len(), 1);
}

#[test]
fn a_member_that_may_lag_dates_no_change_back() {
    let (mut scene, mut random) = running(1, false);
    let (before, then_s) = (scene.newest().digest, scene.unix_s + 2);
    scene.stale_since_s = Some(scene.unix_s);
    scene.unix_s += 8;
    (0..5).for_each(|_| scene.change(&mut random));
    scene.pass(3, &mut random);

    scene.assert_restored("the end has the changes");
    assert_eq!(scene.restore(Target::Time(then_s)).map(|known| known.digest), Ok(before));
}

#[test]
fn an_upload_under_a_clock_that_is_behind_dates_no_change_back() {
    for behind_s in [12, 900] {
        let (mut scene, mut random) = running(1, false);
        let (before, then_s) = (scene.newest().digest, scene.unix_s + 2);
        scene.unix_s += 4;
        (0..5).for_each(|_| scene.change(&mut random));
        scene.note_time();

        scene.ahead_s = -behind_s;
        work(&mut scene, &mut random, 2);
        assert_eq!(scene.restore(Target::Time(then_s)).map(|known| known.digest), Ok(before), "{behind_s} s behind");
    }
}

#[test]
fn clocks_that_fall_back_into_an_idle_time_bring_no_later_write() {
    for (idle_s, is_restarted) in [(100, false), (3_000, false), (3_000, true)] {
        let (mut scene, mut random) = running(1, false);
        let (before, then_s) = (scene.newest().digest, scene.unix_s + idle_s / 2);
        scene.pass(idle_s, &mut random);

        scene.ahead_s = -idle_s * 3 / 4;
        if is_restarted {
            restart(&mut scene);
        }
        work(&mut scene, &mut random, 5);
        scene.pass(idle_s + 400, &mut random);

        assert_eq!(scene.restore(Target::Time(then_s)).map(|known| known.digest), Ok(before), "{idle_s} s");
        let plan = Selector::new(Target::Time(then_s), scene.unix_s).plan(&[scene.run()]);
        assert_eq!(plan.unwrap().doubt.as_deref(), Some(WRONG_CLOCKS));
        let end = scene.restore(Target::Time(then_s + idle_s / 2 + 30));
        assert_eq!(end.map(|known| known.digest), Ok(scene.newest().digest));
    }
}

#[test]
fn a_change_of_limits_is_uploaded() {
    let (mut scene, mut random) = running(1, false);
    let before = scene.newest().digest;
    let set = vec![Limit { name: "a/".into(), ..Limit::default() }];
    scene.commit(vec![Operation::LimitChange(Box::new(LimitChange { set, ..LimitChange::default() }))]);
    scene.pass(5, &mut random);

    assert_ne!(scene.newest().digest, before);
    scene.assert_restored("with the limit");
}

#[test]
fn an_idle_hour_takes_few_requests_and_versions() {
    let (mut scene, mut random) = running(1, false);
    scene.pass(3_600, &mut random);
    let (name, requests) = (manifest(&scene.run().directory), scene.storage.requests());

    let mut versions = Vec::new();
    for _ in 0..3_600 {
        scene.pass(1, &mut random);
        versions.push(scene.storage.contents(&name));
    }
    versions.dedup();
    let requests = scene.storage.requests() - requests;
    assert!(versions.len() <= 13 && requests <= 260, "{} versions, {requests} requests", versions.len());
    assert_eq!(scene.health(), Default::default());
}
