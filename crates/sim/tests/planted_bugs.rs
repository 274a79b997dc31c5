//! Tests the checkers: each planted bug must be found within a few seeds, by the checker whose guarantee it breaks.

use quorate_sim::plant::Plant;
use quorate_sim::world::{Options, run};

/// Runs seeds with a bug planted until one of these checkers finds it; other findings on the way are its consequences.
fn found_within(plant: Plant, seeds_max: u64, checkers: &[&str]) {
    let (members, admin) = plant.needs();
    found_with(Options { plant: Some(plant), members, admin, ..Options::default() }, seeds_max, checkers);
}

fn found_with(options: Options, seeds_max: u64, checkers: &[&str]) {
    let plant = options.plant.expect("a planted bug");
    let mut others = Vec::new();
    for seed in 0..seeds_max {
        let report = run(seed, options);
        match report.violation {
            Some(violation) if checkers.contains(&violation.checker) => return,
            Some(violation) => others.push((seed, violation.checker)),
            None => {}
        }
    }
    panic!("{} is not found by {checkers:?} within {seeds_max} seeds, only {others:?}", plant.name());
}

#[test]
fn an_acknowledgement_before_the_sync_is_found() {
    found_within(Plant::AcknowledgeBeforeSync, 200, &["log", "durability", "linearizability"]);
}

#[test]
fn a_log_that_is_never_synced_is_found() {
    found_within(Plant::LogWithoutSync, 200, &["log", "durability", "linearizability"]);
}

#[test]
fn bytes_that_a_full_disk_loses_are_found() {
    found_with(Options { plant: Some(Plant::DropUnwritten), full: true, ..Options::default() }, 50, &["durability"]);
}

#[test]
fn a_skipped_entry_is_found() {
    found_within(Plant::SkipEntry, 10, &["state"]);
}

#[test]
fn a_backup_of_what_is_not_committed_is_found() {
    let plant = Some(Plant::UploadUncommitted);
    found_with(Options { plant, backup: true, ..Options::default() }, 50, &["backup"]);
}

#[test]
fn a_stale_read_is_found() {
    found_within(Plant::StaleRead, 50, &["linearizability"]);
}

#[test]
fn a_dropped_event_is_found() {
    found_within(Plant::DropEvent, 10, &["watch"]);
}

#[test]
fn a_repeated_event_is_found() {
    found_within(Plant::RepeatEvent, 10, &["watch"]);
}

#[test]
fn a_lease_that_ends_early_is_found() {
    found_within(Plant::ExpireEarly, 30, &["lease"]);
}

#[test]
fn a_renewal_that_is_forgotten_is_found() {
    found_within(Plant::RenewLocally, 30, &["lease"]);
}

#[test]
fn leases_that_never_end_are_found() {
    found_within(Plant::ForgetLeases, 30, &["lease"]);
}

#[test]
fn a_refusal_of_what_happens_all_the_same_is_found() {
    found_within(Plant::FalseRefusal, 20, &["linearizability"]);
}

#[test]
fn a_command_that_takes_effect_twice_is_found() {
    found_within(Plant::ProposeTwice, 20, &["log"]);
}

#[test]
fn a_member_that_never_serves_again_is_found() {
    found_within(Plant::DeafMember, 20, &["liveness"]);
}

#[test]
fn a_member_that_never_catches_up_is_found() {
    found_with(Options { plant: Some(Plant::RepeatAppends), slow: true, ..Options::default() }, 20, &["progress"]);
}

#[test]
fn a_member_that_forgot_what_it_promised_is_found() {
    found_within(Plant::EmptyDisk, 100, &["log", "durability", "linearizability"]);
}

#[test]
fn a_replacement_in_which_the_old_voters_have_no_say_is_found() {
    found_within(Plant::SkipJoint, 100, &["members"]);
}

#[test]
fn writes_beyond_the_quota_are_found() {
    found_within(Plant::IgnoreQuota, 50, &["limits"]);
}

#[test]
fn an_alarm_that_never_ends_is_found() {
    found_within(Plant::KeepAlarm, 50, &["limits", "liveness"]);
}

#[test]
fn a_downgrade_that_nobody_follows_is_found() {
    found_within(Plant::StuckVersion, 50, &["limits"]);
}

#[test]
fn reads_by_old_permissions_are_found() {
    found_within(Plant::StaleAccess, 50, &["access"]);
}

/// Members that were away must learn the new address of a member that moved from its own connections.
#[test]
fn a_member_that_nobody_finds_again_is_found() {
    found_within(Plant::Strangers, 2_000, &["liveness"]);
}

#[test]
fn work_that_overtakes_a_waiting_entry_is_found() {
    let options = Options { plant: Some(Plant::Overtake), integrity: true, rot: true, ..Options::default() };
    // By the store's own assertion.
    found_with(options, 5_000, &["panic"]);
}

#[test]
fn two_holders_of_a_lock_are_found() {
    let options = Options { plant: Some(Plant::ExpireRenewed), locks: true, ..Options::default() };
    found_with(options, 200, &["lock"]);
}

#[test]
fn a_clean_up_that_removes_a_holders_key_is_found() {
    let options = Options { plant: Some(Plant::CleanUpHolder), locks: true, ..Options::default() };
    found_with(options, 200, &["lock"]);
}

#[test]
fn a_write_with_an_old_token_is_found() {
    let options = Options { plant: Some(Plant::ForgetTokens), locks: true, ..Options::default() };
    found_with(options, 200, &["lock"]);
}

#[test]
fn forged_records_that_all_others_lend_are_found() {
    let options = Options { plant: Some(Plant::ForgeRecords), integrity: true, rot: true, ..Options::default() };
    found_with(options, 200, &["linearizability", "durability", "watch"]);
}
