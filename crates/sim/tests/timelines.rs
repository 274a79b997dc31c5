//! Runs seeds of the world of recoveries, and shows that each of its checkers finds a planted bug.

use quorate_sim::timelines::{Counts, Plant, run};

fn seeds() -> std::ops::Range<u64> {
    0..if std::env::var("RELEASE_CHECK").is_ok_and(|value| value == "1") { 10_000 } else { 500 }
}

#[test]
fn recoveries_keep_their_guarantees() {
    let mut seen = [0; 8];
    for seed in seeds() {
        let report = run(seed, None);
        assert!(report.violation.is_none(), "seed {seed}:\n{}", report.trace.join("\n"));

        let Counts { bootstraps, recoveries, drills, undone, killed, refused_for_life, refused_for_divergence, fenced } =
            report.counts;
        let counts = [bootstraps, recoveries, drills, undone, killed, refused_for_life, refused_for_divergence, fenced];
        seen.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    assert!(seen.iter().all(|&sum| sum >= 10), "some case is too rare to be tested: {seen:?}");
}

#[test]
fn a_seed_gives_the_same_run() {
    assert_eq!(run(1, None), run(1, None));
}

#[test]
fn each_planted_bug_is_found_by_its_checker() {
    for (plant, guarantee) in [
        (Plant::IgnoreAnswers, "life"),
        (Plant::CertainNotices, "copy"),
        (Plant::ForgetNotices, "fence"),
        (Plant::RealDrill, "drill"),
        (Plant::TrustTerms, "kept"),
        (Plant::NoClock, "rising"),
        (Plant::UnknownReplicas, "bootstrap"),
    ] {
        let is_found = |seed| run(seed, Some(plant)).violation.is_some_and(|(broken, _)| broken == guarantee);
        assert!((0..5_000).any(is_found), "{plant:?} is not found");
    }
}
