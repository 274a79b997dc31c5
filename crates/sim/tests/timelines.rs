//! Shows that each checker of the world of recoveries finds a planted bug.

use quorate_sim::timelines::{Plant, run};

/// `seeds.rs` runs many more, and other ones.
#[test]
fn a_few_recoveries_keep_their_guarantees() {
    let mut recoveries = 0;
    for seed in 100_000..100_050 {
        let report = run(seed, None);
        assert!(report.violation.is_none(), "seed {seed}:\n{}", report.trace.join("\n"));
        recoveries += report.counts.recoveries;
    }
    assert!(recoveries > 0);
}

#[test]
fn a_seed_gives_the_same_run() {
    assert_eq!(run(1, None), run(1, None));
}

#[test]
fn each_planted_bug_is_found_by_its_checker() {
    // A rare bug's search begins at a seed that finds it. If the simulator changes, the search goes on from there.
    for (plant, guarantee, first_seed) in [
        (Plant::IgnoreAnswers, "life", 0),
        (Plant::CertainNotices, "copy", 904),
        (Plant::ForgetNotices, "fence", 895),
        (Plant::RealDrill, "drill", 0),
        (Plant::TrustTerms, "kept", 138),
        (Plant::NoClock, "rising", 0),
        (Plant::UnknownReplicas, "bootstrap", 0),
        (Plant::UnknownIsEmpty, "backed up", 3_534),
    ] {
        let is_found = |seed| run(seed, Some(plant)).violation.is_some_and(|(broken, _)| broken == guarantee);
        assert!((first_seed..first_seed + 5_000).any(is_found), "{plant:?} is not found");
    }
}
