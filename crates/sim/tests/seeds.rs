//! Runs seeds of every kind of world. Each must pass, and give the same run when repeated.
//!
//! The ranges and counts below are those of the release check. CI takes a part of each. `cargo xtask soak` runs many more.

use quorate_sim::timelines;
use quorate_sim::world::{Counts, Options, Report, run};
use std::ops::Range;

fn is_release_check() -> bool {
    std::env::var("RELEASE_CHECK").is_ok_and(|value| value == "1")
}

/// Returns the fraction of the seeds that this run takes, as its denominator.
fn divisor() -> u64 {
    if is_release_check() { 1 } else { 4 }
}

fn seeds(all: Range<u64>) -> Range<u64> {
    all.start..all.start + (all.end - all.start) / divisor()
}

/// Returns how often something must have happened, if it must happen `count` times in all seeds. Fewer seeds vary more.
fn enough(count: u64) -> u64 {
    count / (2 * divisor() - 1)
}

fn again(seed: u64, flags: &str) -> String {
    format!("cargo run --release -p quorate-sim --example sim -- --seed {seed}{flags} --trace")
}

#[track_caller]
fn green(report: &Report, flags: &str) {
    if let Some(violation) = &report.violation {
        panic!("seed {}: {violation}\n  again: {}", report.seed, again(report.seed, flags));
    }
}

/// Runs seeds and answers what happened in all of them together.
fn all_green(seeds: Range<u64>) -> Counts {
    let mut sum = Counts::default();
    for seed in seeds {
        let report = run(seed, Options::default());
        green(&report, "");
        sum.answered += report.counts.answered;
        sum.unknown += report.counts.unknown;
        sum.refused += report.counts.refused;
        sum.watch_events += report.counts.watch_events;
        sum.crashes += report.counts.crashes;
        sum.snapshots += report.counts.snapshots;
        sum.checkpoints += report.counts.checkpoints;
        sum.compressions += report.counts.compressions;
        sum.compressed_snapshots += report.counts.compressed_snapshots;
        sum.leases_expired += report.counts.leases_expired;
        sum.leader_changes += report.counts.leader_changes;
        sum.yields += report.counts.yields;
    }
    sum
}

/// A run in which nothing happens proves nothing: each kind of thing happened, and most calls were answered.
fn lively(sum: Counts) {
    assert!(sum.answered > enough(60_000), "{sum:?}");
    assert!(sum.answered > 2 * (sum.unknown + sum.refused), "{sum:?}");
    assert!(sum.watch_events > enough(30_000), "{sum:?}");
    assert!(sum.compressions > enough(100) && sum.yields > enough(50), "{sum:?}");
    assert!(sum.compressed_snapshots > 0, "{sum:?}");
    let rarer = [sum.crashes, sum.snapshots, sum.checkpoints, sum.leases_expired, sum.leader_changes, sum.unknown];
    assert!(rarer.iter().all(|count| *count > enough(100)), "{sum:?}");
}

#[test]
fn plain_seeds_are_green() {
    lively(all_green(seeds(0..700)));
}

/// Many clients ask all the time: half of all answers that a run of the tests checks.
#[test]
fn busy_seeds_are_green() {
    let (mut answered, mut watch_events) = (0, 0);
    for seed in seeds(30_000..30_100) {
        let report = run(seed, Options { busy: true, ..Options::default() });
        green(&report, " --busy");
        answered += report.counts.answered;
        watch_events += report.counts.watch_events;
    }
    assert!(answered > enough(100_000) && watch_events > enough(50_000), "{answered} {watch_events}");
}

/// Clients take a lock from each other, in worlds of every kind: nobody has it beside another one, nor writes as if.
#[test]
fn a_lock_has_one_holder() {
    let (mut handovers, mut late_writes) = (0, 0);
    for seed in seeds(0..240) {
        let locks = Options { locks: true, ..Options::default() };
        let (options, flags) = match seed % 6 {
            0 => (Options { members: true, ..locks }, " --locks --members"),
            1 => (Options { integrity: true, ..locks }, " --locks --integrity"),
            2 => (Options { admin: true, ..locks }, " --locks --admin"),
            _ => (locks, " --locks"),
        };
        let report = run(seed, options);
        green(&report, flags);
        handovers += report.counts.handovers;
        late_writes += report.counts.late_writes;
    }
    assert!(handovers > enough(500) && late_writes > enough(50), "{handovers} handovers, {late_writes} late writes");
}

/// Members lose their directories under all other faults. No acknowledged write is lost, and each gets its vote back.
#[test]
fn members_without_data_come_back() {
    let (mut lost_directories, mut replacements) = (0, 0);
    for seed in seeds(0..400) {
        let report = run(seed, Options { auto: true, ..Options::default() });
        green(&report, " --auto");
        lost_directories += report.counts.lost_directories;
        replacements += report.counts.replacements;
    }
    assert!(
        lost_directories > enough(300) && replacements > enough(200),
        "{lost_directories} lost, {replacements} replaced"
    );
}

/// The members upload a backup while all the faults strike, and what is there at the end is restored.
#[test]
fn a_backup_gives_back_what_the_cluster_had() {
    let (mut restores, mut gaps) = (0, 0);
    for seed in seeds(0..600) {
        let backup = Options { backup: true, ..Options::default() };
        let (options, flags) = match seed % 5 {
            0 => (Options { members: true, ..backup }, " --members --backup"),
            1 => (Options { admin: true, ..backup }, " --admin --backup"),
            _ => (backup, " --backup"),
        };
        let report = run(seed, options);
        green(&report, flags);
        restores += report.counts.restores;
        gaps += report.counts.backup_gaps;
    }
    assert!(restores > enough(1_500) && gaps < 60 / divisor(), "{restores} restores, {gaps} gaps");
}

/// One thread of a member stands still while the others go on, for several election timeouts.
#[test]
fn single_threads_may_stand_still() {
    let (mut answered, mut leader_changes) = (0, 0);
    for seed in seeds(0..600) {
        let threads = Options { threads: true, ..Options::default() };
        let (options, flags) = match seed % 4 {
            0 => (Options { members: true, ..threads }, " --threads --members"),
            1 => (Options { integrity: true, ..threads }, " --threads --integrity"),
            _ => (threads, " --threads"),
        };
        let report = run(seed, options);
        green(&report, flags);
        answered += report.counts.answered;
        leader_changes += report.counts.leader_changes;
    }
    assert!(answered > enough(50_000) && leader_changes > enough(1_000), "{answered} {leader_changes}");
}

/// The store keeps in memory what a full disk or a displaced directory does not take, and loses nothing of it.
#[test]
fn members_outlast_full_disks_and_displaced_directories() {
    let mut busy_calls = 0;
    for seed in seeds(0..400) {
        let full = Options { full: true, ..Options::default() };
        let (options, flags) = match seed % 4 {
            0 => (Options { integrity: true, ..full }, " --integrity --full"),
            1 => (Options { backup: true, ..full }, " --backup --full"),
            _ => (full, " --full"),
        };
        let report = run(seed, options);
        green(&report, flags);
        busy_calls += report.counts.busy_calls;
    }
    assert!(busy_calls > enough(4_000), "{busy_calls}");
}

/// Syncs and round trips take up to nearly an election timeout. Leaders are elected, writes commit and leases end all
/// the same, while a member stays dead or hung. A member catches up over a narrow link.
///
/// Seed 0 is red if campaigns are repeated during an election, or if a round ignores late answers.
#[test]
fn slow_clusters_make_progress() {
    let (mut leases_expired, mut renewals, mut leader_changes, mut narrow_links) = (0, 0, 0, 0);
    for seed in seeds(0..300) {
        let locks = seed % 3 == 0;
        let report = run(seed, Options { slow: true, locks, ..Options::default() });
        green(&report, if locks { " --locks --slow" } else { " --slow" });
        leases_expired += report.counts.leases_expired;
        renewals += report.counts.renewals;
        narrow_links += report.counts.narrow_links;
        leader_changes += report.counts.leader_changes;
    }
    assert!(
        leases_expired > enough(900) && renewals > enough(1_000) && leader_changes > enough(900),
        "{leases_expired} {renewals} {leader_changes}"
    );
    assert!(narrow_links > enough(80), "{narrow_links}");
}

/// Users and roles, a quota and downgrades bind the clients, while an administrator changes all of it.
#[test]
fn seeds_with_an_administrator_are_green() {
    let mut answered = 0;
    for seed in seeds(0..400) {
        let report = run(seed, Options { admin: true, ..Options::default() });
        green(&report, " --admin");
        answered += report.counts.answered;
    }
    for seed in seeds(40_000..40_100) {
        let report = run(seed, Options { admin: true, busy: true, members: true, ..Options::default() });
        green(&report, " --members --admin --busy");
        answered += report.counts.answered;
    }
    assert!(answered > enough(100_000), "{answered}");
}

/// An operator adds, promotes, moves, removes and replaces members while all the faults strike.
#[test]
fn seeds_are_green_with_changing_members() {
    let (mut changes, mut replacements, mut replicas, mut snapshots, mut answered) = (0, 0, 0, 0, 0);
    for seed in seeds(0..500) {
        let report = run(seed, Options { members: true, ..Options::default() });
        green(&report, " --members");
        replicas += report.counts.replicas;
        changes += report.counts.changes;
        replacements += report.counts.replacements;
        snapshots += report.counts.snapshots;
        answered += report.counts.answered;
    }
    assert!(
        changes > enough(1_000) && replacements > enough(30) && replicas > enough(50),
        "{changes} {replacements} {replicas}"
    );
    assert!(snapshots > enough(500) && answered > enough(30_000), "{snapshots} {answered}");
}

#[test]
fn a_seed_gives_the_same_run_twice() {
    for seed in seeds(5000..5150) {
        let options = Options { members: seed % 3 == 0, locks: seed % 10 == 0, ..Options::default() };
        let (first, second) = (run(seed, options), run(seed, options));
        assert_eq!(
            (first.trace_digest, first.counts),
            (second.trace_digest, second.counts),
            "seed {seed} went two ways\n  again: {}",
            again(seed, " --twice")
        );
    }
}

#[test]
fn a_member_with_a_broken_file_refuses_to_start_or_serves_nothing_wrong() {
    let mut noticed = 0;
    for seed in seeds(0..250) {
        let report = run(seed, Options { rot: true, ..Options::default() });
        green(&report, " --rot");
        noticed += report.counts.refused_starts + report.counts.files_done_without;
    }
    assert!(noticed > enough(70), "only {noticed} broken files were noticed");
}

/// As long as the voters that can run are a quorum, they serve; fewer of them tell nothing wrong.
#[test]
fn a_broken_member_among_changing_ones_costs_nothing_while_there_is_a_quorum() {
    let (mut noticed, mut changes) = (0, 0);
    for seed in seeds(20_500..20_850) {
        let report = run(seed, Options { rot: true, members: true, ..Options::default() });
        green(&report, " --rot --members");
        noticed += report.counts.refused_starts + report.counts.files_done_without;
        changes += report.counts.changes;
    }
    assert!(noticed > enough(100) && changes > enough(250), "{noticed} broken files noticed, {changes} changes");
}

/// Stores come to differ behind the members' backs: whoever differs is named, and no other; serves nobody; and is like
/// the others again in the end.
#[test]
fn stores_that_differ_are_found_and_repaired() {
    let (mut diverged, mut repairs, mut rounds) = (0, 0, 0);
    for seed in seeds(0..600) {
        let report = run(seed, Options { integrity: true, ..Options::default() });
        green(&report, " --integrity");
        diverged += report.counts.diverged;
        repairs += report.counts.repairs;
        rounds += report.counts.rounds;
    }
    assert!(diverged > enough(100) && repairs > enough(100) && rounds > enough(5_000), "{diverged} {repairs} {rounds}");
}

/// Bits of a store turn over, under a running member and before a start: what is corrupt is found by a reader or in the
/// background, never served, and comes back from the others, record by record or as a store.
#[test]
fn stores_that_rot_are_repaired() {
    let (mut repairs, mut records) = (0, 0);
    for seed in seeds(0..900) {
        let report = run(seed, Options { integrity: true, rot: true, ..Options::default() });
        green(&report, " --integrity --rot");
        repairs += report.counts.repairs;
        records += report.counts.records_repaired;
    }
    assert!(repairs > enough(10) && records > enough(100), "{repairs} stores, {records} records");
}

#[test]
fn recoveries_keep_their_guarantees() {
    let mut seen = [0; 8];
    for seed in 0..if is_release_check() { 10_000 } else { 500 } {
        let report = timelines::run(seed, None);
        assert!(report.violation.is_none(), "seed {seed}:\n{}", report.trace.join("\n"));

        let timelines::Counts {
            bootstraps,
            recoveries,
            drills,
            undone,
            killed,
            refused_for_life,
            refused_for_divergence,
            fenced,
        } = report.counts;
        let counts = [bootstraps, recoveries, drills, undone, killed, refused_for_life, refused_for_divergence, fenced];
        seen.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    assert!(seen.iter().all(|&sum| sum >= 10), "some case is too rare to be tested: {seen:?}");
}
