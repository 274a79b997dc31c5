//! A few seeds of each kind of world. They take seconds, so `cargo xtask test store` runs them after every edit.

use crate::world::{Options, run};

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
    ];

    for (options, flags) in kinds {
        for seed in 0..10 {
            if let Some(violation) = run(seed, options).violation {
                panic!("{violation}\n  again: cargo run -p quorate-sim --example sim -- --seed {seed}{flags} --trace");
            }
        }
    }
}
