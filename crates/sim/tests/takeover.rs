//! Runs the world in which an etcd cluster moves to Quorate, and shows that its checkers find planted bugs.

use quorate_sim::takeover::{Counts, Plant, run};

#[test]
fn takeovers_keep_their_guarantees() {
    let is_release_check = std::env::var("RELEASE_CHECK").is_ok_and(|value| value == "1");
    let mut seen = [0; 8];
    for seed in 0..if is_release_check { 50_000 } else { 500 } {
        let report = run(seed, None);
        assert!(report.violation.is_none(), "seed {seed}:\n{}", report.trace.join("\n"));

        let Counts { takeovers, returns, locked_out, reopened, moved_votes, refusals, membership_changes, passed_over } =
            report.counts;
        let counts = [takeovers, returns, locked_out, reopened, moved_votes, refusals, membership_changes, passed_over];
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
    // A rare bug's search begins at a seed that finds it. If the simulator changes, the search goes on from there.
    for (plant, guarantee, first_seed) in [
        (Plant::Minority, "kept", 162),
        (Plant::IgnoreTerms, "kept", 0),
        (Plant::AnyLog, "kept", 0),
        (Plant::ForgetVote, "one source", 344),
        (Plant::StayOpen, "kept", 0),
        (Plant::IgnoreChanges, "kept", 3_975),
        (Plant::ForgetFollowers, "once", 0),
        (Plant::IgnoreValues, "majority", 0),
        (Plant::IgnoreUsers, "majority", 0),
        (Plant::Hurry, "majority", 602),
    ] {
        let is_found = |seed| run(seed, Some(plant)).violation.is_some_and(|(broken, _)| broken == guarantee);
        let seed = (first_seed..first_seed + 20_000).find(|&seed| is_found(seed));
        println!("{plant:?}: seed {seed:?}");
        assert!(seed.is_some(), "{plant:?} is not found");
    }
}
