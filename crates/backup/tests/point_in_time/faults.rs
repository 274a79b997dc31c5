//! Tests that a failing object store, a wrong clock and a full destination cost no restore points, and that an idle cluster makes
//! few requests.

use crate::cluster::TestCluster;
use crate::status::{running, write_changes};
use quorate_backup::memory_storage::Fault;
use quorate_backup::names::{ObjectName, manifest};
use quorate_backup::restore_plan::{Selector, WRONG_CLOCKS};
use quorate_backup::storage::StorageError;
use quorate_backup::target::Target;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupRetention, BackupSeries, Limit, LimitChange};

fn keep(cluster: &mut TestCluster, all_s: i64) {
    let retention = Some(BackupRetention { all_s, ..BackupRetention::default() });
    cluster.commit(vec![Operation::BackupSeries(Box::new(BackupSeries { retention, ..cluster.series.clone() }))]);
}

fn restart(cluster: &mut TestCluster) {
    cluster.machines.iter_mut().for_each(|machine| machine.worker = None);
}

#[test]
fn a_copy_that_cannot_be_read_for_a_while_is_not_offered_and_not_lost() {
    for error in [StorageError::Unavailable("503".to_owned()), StorageError::Refused("archived".to_owned())] {
        let (mut cluster, mut random) = running(1, false);
        let (first, oldest) = (cluster.stored_series().bases[0], cluster.mark().verified_base);
        let name = cluster.stored_series().object(ObjectName::Base(first)).name.clone();
        cluster.prunes = true;

        cluster.storage.fail_reads(&name, Some(error.clone()));
        cluster.advance(200, &mut random);
        let health = cluster.health();
        assert!(
            health.problem.is_none() && health.warnings.len() == 1 && health.warnings[0].contains(&error.to_string()),
            "{health:?}"
        );
        assert!(cluster.mark().verified_base.unwrap().index > first.index);
        cluster.assert_restored("from the new copy");

        cluster.storage.fail_reads(&name, None);
        cluster.advance(600, &mut random);
        assert_eq!((cluster.health(), cluster.mark().verified_base), (Default::default(), oldest));
        assert!(cluster.restore(Target::Revision(first.revision + 2)).is_ok());
    }
}

#[test]
fn a_clock_that_is_ahead_makes_nothing_old() {
    for is_restarted in [true, false] {
        let (mut cluster, mut random) = running(1, false);
        let first = cluster.stored_series().bases[0];
        cluster.prunes = true;
        cluster.copy();
        keep(&mut cluster, 2_000);
        cluster.advance(30, &mut random);

        cluster.ahead_s = 400 * 24 * 3_600;
        if is_restarted {
            restart(&mut cluster);
        }
        for _ in 0..2 {
            cluster.advance(500, &mut random);
            restart(&mut cluster);
        }
        cluster.advance(30, &mut random);
        assert!(cluster.restore(Target::Revision(first.revision + 2)).is_ok());

        // The time that the members have lived through still counts.
        cluster.advance(4_000, &mut random);
        assert!(!cluster.stored_series().bases.contains(&first));
    }
}

#[test]
fn a_full_destination_is_pruned() {
    let (mut cluster, mut random) = running(1, false);
    cluster.prunes = true;
    cluster.copy();
    cluster.storage.fail(Fault::Full);
    restart(&mut cluster);
    write_changes(&mut cluster, &mut random, 5);
    assert!(cluster.health().problem.is_some() && cluster.stored_series().bases.len() == 2);

    keep(&mut cluster, 1);
    cluster.advance(30, &mut random);
    assert_eq!(cluster.stored_series().bases.len(), 1);
}

#[test]
fn a_member_that_may_lag_dates_no_change_back() {
    let (mut cluster, mut random) = running(1, false);
    let (before, then_s) = (cluster.newest().digest, cluster.unix_s + 2);
    cluster.stale_since_s = Some(cluster.unix_s);
    cluster.unix_s += 8;
    (0..5).for_each(|_| cluster.change(&mut random));
    cluster.advance(3, &mut random);

    cluster.assert_restored("the end has the changes");
    assert_eq!(cluster.restore(Target::Time(then_s)).unwrap().digest, before);
}

#[test]
fn an_upload_under_a_clock_that_is_behind_dates_no_change_back() {
    for behind_s in [12, 900] {
        let (mut cluster, mut random) = running(1, false);
        let (before, then_s) = (cluster.newest().digest, cluster.unix_s + 2);
        cluster.unix_s += 4;
        (0..5).for_each(|_| cluster.change(&mut random));
        cluster.commit_time_mark();

        cluster.ahead_s = -behind_s;
        write_changes(&mut cluster, &mut random, 2);
        assert_eq!(cluster.restore(Target::Time(then_s)).unwrap().digest, before, "{behind_s} s behind");
    }
}

#[test]
fn clocks_that_fall_back_into_an_idle_time_bring_no_later_write() {
    for (idle_s, is_restarted) in [(100, false), (3_000, false), (3_000, true)] {
        let (mut cluster, mut random) = running(1, false);
        let (before, then_s) = (cluster.newest().digest, cluster.unix_s + idle_s / 2);
        cluster.advance(idle_s, &mut random);

        cluster.ahead_s = -idle_s * 3 / 4;
        if is_restarted {
            restart(&mut cluster);
        }
        write_changes(&mut cluster, &mut random, 5);
        cluster.advance(idle_s + 400, &mut random);

        assert_eq!(cluster.restore(Target::Time(then_s)).unwrap().digest, before, "{idle_s} s");
        let plan = Selector::new(Target::Time(then_s), cluster.unix_s).plan(&[cluster.stored_series()]);
        assert_eq!(plan.unwrap().warning.as_deref(), Some(WRONG_CLOCKS));
        let end = cluster.restore(Target::Time(then_s + idle_s / 2 + 30));
        assert_eq!(end.unwrap().digest, cluster.newest().digest);
    }
}

#[test]
fn a_change_of_limits_is_uploaded() {
    let (mut cluster, mut random) = running(1, false);
    let before = cluster.newest().digest;
    let set = vec![Limit { name: "a/".into(), ..Limit::default() }];
    cluster.commit(vec![Operation::LimitChange(Box::new(LimitChange { set, ..LimitChange::default() }))]);
    cluster.advance(5, &mut random);

    assert_ne!(cluster.newest().digest, before);
    cluster.assert_restored("with the limit");
}

#[test]
fn an_idle_hour_takes_few_requests_and_versions() {
    let (mut cluster, mut random) = running(1, false);
    cluster.advance(3_600, &mut random);
    let (name, requests) = (manifest(&cluster.stored_series().directory), cluster.storage.requests());

    let mut versions = Vec::new();
    for _ in 0..3_600 {
        cluster.advance(1, &mut random);
        versions.push(cluster.storage.contents(&name));
    }
    versions.dedup();
    let requests = cluster.storage.requests() - requests;
    assert!(versions.len() <= 13 && requests <= 260, "{} versions, {requests} requests", versions.len());
    assert_eq!(cluster.health(), Default::default());
}
