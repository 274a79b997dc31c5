//! `cargo xtask soak`: the tests that draw from a seed, for much longer and with seeds that no earlier run has used.

use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;

use crate::run::{Show, Total, check, root, tests};
use crate::tools::LeftOut;
use crate::{crates, go, releases, steps};

/// The simulator's flags for each kind of world.
const WORLDS: [&str; 11] = [
    "",
    "--members",
    "--auto",
    "--admin",
    "--locks",
    "--backup",
    "--threads",
    "--slow",
    "--busy",
    "--full",
    "--integrity --rot",
];

/// For each minute of the soak: how long each real fault strikes, and how many random requests are compared with etcd.
const FAULT_SECONDS: u64 = 2;
const RANDOM_REQUESTS: u64 = 2_000;

/// Runs for roughly so many minutes. The simulator gets half of them.
pub(crate) fn soak(minutes: u64) -> Result<Total> {
    let seed = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    println!("soak with the seed {seed}");
    crates::build_program()?;
    if releases::is_there() {
        releases::build()?;
    }
    let simulator = crates::build_simulator()?;

    // The simulator counts its seeds upwards, so the next run begins far enough above.
    let first = seed * 1_000;
    let seconds = (minutes * 30).div_ceil(WORLDS.len() as u64);
    let mut total = Total::default();
    for flags in WORLDS {
        let mut sim = Command::new(&simulator);
        sim.args([format!("--first={first}"), format!("--seconds={seconds}")]).arg("--keep-going");
        total = total.and(check(&format!("sim {flags}"), sim.args(flags.split_whitespace()).current_dir(root()))?);
    }

    let mut left_out = LeftOut::default();
    let suites = [
        ("random", "TestRandom", [("RANDOM_SEED", seed), ("RANDOM_COUNT", minutes * RANDOM_REQUESTS)]),
        ("faults", "TestFaults", [("FAULTS_SEED", seed), ("FAULTS_SECONDS", minutes * FAULT_SECONDS)]),
        ("faults", "TestRobustness", [("FAULTS_SEED", seed), ("ROBUSTNESS_MINUTES", minutes.div_ceil(4))]),
    ];
    let has_go = left_out.allows_processes();
    for (name, test, settings) in suites {
        if has_go && left_out.allows(name) {
            go::build(&[name])?;
            let mut suite = go::suite(name);
            suite.args([&format!("-test.run=^{test}$"), "-test.timeout=0"]);
            suite.envs(settings.map(|(variable, number)| (variable, number.to_string())));
            total = total.and(tests(&format!("go/{name} {test}"), &mut suite, Show::Failures)?);
        }
    }

    if has_go {
        total = total.and(steps::test_on_etcd()?);
    }

    left_out.tell();
    Ok(total)
}
