//! Runs the world of starting members, and shows that each of its checkers finds a planted bug.

use quorate_sim::starts::{Plant, run};
use std::collections::BTreeMap;

#[test]
fn starts_keep_their_guarantees() {
    let mut plans: BTreeMap<&str, u64> = BTreeMap::new();
    for seed in 0..2_000 {
        let report = run(seed, None);
        assert!(report.violation.is_none(), "seed {seed}:\n{}", report.trace.join("\n"));
        report.plans.into_iter().for_each(|(plan, count)| *plans.entry(plan).or_default() += count);
    }
    assert!(plans.len() == 6 && plans.values().all(|&count| count >= 100), "some plan is too rare: {plans:?}");
}

#[test]
fn a_seed_gives_the_same_run() {
    assert_eq!(run(1, None), run(1, None));
}

#[test]
fn each_planted_bug_is_found_by_its_checker() {
    for (plant, guarantee) in [
        (Plant::HungIsAbsent, "survivor"),
        (Plant::BackupOnlyWithAuto, "backed up"),
        (Plant::HidePublished, "votes once"),
        (Plant::ForgetRemoved, "removed"),
        (Plant::ForgetForced, "left flag"),
        (Plant::AbsentIsHung, "bootstraps"),
    ] {
        assert!((0..1_000).any(|seed| run(seed, Some(plant)).violation == Some(guarantee)), "{plant:?} is not found");
    }
}
