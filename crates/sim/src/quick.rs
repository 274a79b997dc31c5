//! A few seeds of each kind of world. They take seconds, so `cargo xtask test store` runs them after every edit.
//!
//! `tests/seeds.rs` runs many more, and other ones.

use crate::world::{Options, run};
use std::ops::Range;

const SEEDS: Range<u64> = 100_000..100_010;

#[test]
fn quick_seeds_are_green() {
    let plain = Options::default();
    let kinds = [
        (plain, ""),
        (Options { members: true, ..plain }, " --members"),
        (Options { auto: true, ..plain }, " --auto"),
        (Options { admin: true, ..plain }, " --admin"),
        (Options { locks: true, ..plain }, " --locks"),
        (Options { backup: true, ..plain }, " --backup"),
        (Options { integrity: true, rot: true, ..plain }, " --integrity --rot"),
        (Options { slow: true, ..plain }, " --slow"),
        (Options { full: true, ..plain }, " --full"),
        (Options { threads: true, ..plain }, " --threads"),
        (Options { busy: true, ..plain }, " --busy"),
    ];

    for (options, flags) in kinds {
        let mut answered = 0;
        for seed in SEEDS {
            let report = run(seed, options);
            if let Some(violation) = report.violation {
                panic!("{violation}\n  again: cargo run -p quorate-sim --example sim -- --seed {seed}{flags} --trace");
            }
            answered += report.counts.answered;
        }
        assert!(answered > 0, "no call was answered with{flags}");
    }
}
