//! The one entry point of every check of this repository: `cargo xtask test|ci|tidy`.
//!
//! It runs cargo, go and the test programs and adds up what they report; it holds no test of the product itself.
//! Every command ends with exit code 0 only if everything it ran passed.

mod cache;
mod clients;
mod crates;
mod drill;
mod failures;
mod generate;
mod go;
mod lints;
mod performance;
mod releases;
mod run;
mod rust_clients;
mod shipped;
mod slowest;
mod soak;
mod steps;
mod test_bin;
mod tidy;
mod tools;

use std::process::ExitCode;

use anyhow::{Context, Result};

use crate::run::Total;

const USAGE: &str = "usage: cargo xtask COMMAND

  test           the tests that need only Rust: the crates, the simulator, etcd's recorded answers, and a few real clusters
  test --rest    all other tests for which this machine has the programs; the others are named with what to install
  test --all     both
  test --rest --lints, test --all --lints
                 the same, with ci-lints beside it
  test PART [PATTERN]
                 the tests of one crate (store) or Go suite (cluster) whose names match; go/backup names the suite
  soak MINUTES   the simulator, random requests and real faults, for about so long and with new seeds
  drill [DURATION]
                 runs the cluster of the production checklist through an operator's days, for 10m or so long (90s, 1h)
  performance [PART...]
                 measures the shipped program beside etcd and prints the tables of docs/performance.md
  performance costs
                 counts the system calls, wake-ups, messages, syncs, allocations and instructions of calls, beside the last release
  generate       rewrites the code that is generated from the .proto files
  ci             the same as test --all --lints
  ci-lints       formatters, linters, documentation, generated code, licenses of dependencies, and tidy
  tidy           the rules of the repository that no compiler knows
  test-clients   the published clients and the recipes, against the programs in target/test-bin
  missing        Debian's packages that the tests need and this machine lacks
  test-programs  builds the binary and the test programs into target/test-bin and runs nothing
  test-peers     builds real etcd and its tools into the cache, ahead of the tests that need them

With RELEASE_CHECK=1, test --rest also runs the slow tests, all seeds and the upgrades from every release, on the files of a release.";

/// The last lines of `cargo xtask test`.
const NOT_RUN: &str = "
Not run: the comparisons with real etcd, fault injection, upgrades, Kubernetes, client libraries, the packages, and
most seeds of the simulator. They need Go and other programs (docs/testing.md). This command runs everything:

    cargo xtask test --all";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match arguments.as_slice() {
        ["test"] | ["test", "--quick"] => {
            let code = conclude(steps::test());
            println!("{NOT_RUN}");
            return code;
        }
        ["test", "--rest"] => steps::test_rest(Vec::new()),
        ["test", "--rest", "--lints"] => steps::test_rest(lints::as_suite()),
        ["test", "--all"] => steps::test_all(Vec::new()),
        ["test", "--all", "--lints"] | ["test", "--lints"] | ["ci"] => steps::test_all(lints::as_suite()),
        ["test", part] => steps::test_part(part, None),
        ["test", part, pattern] => steps::test_part(part, Some(pattern)),
        ["soak", minutes] => minutes.parse().context("soak takes a number of minutes").and_then(soak::soak),
        ["drill"] => drill::drill("10m"),
        ["drill", duration] => drill::drill(duration),
        ["performance", rest @ ..] => return exit_code(performance::measure(rest)),
        ["generate"] => return exit_code(generate::generate()),
        ["ci-lints"] => lints::lints(),
        ["tidy"] => lints::tidy(),
        ["test-clients"] => steps::test_clients(),
        ["missing"] => {
            println!("{}", tools::missing_packages().join(" "));
            return ExitCode::SUCCESS;
        }
        ["test-programs"] => steps::test_programs(),
        ["test-peers"] => return exit_code(go::cache_peers()),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };

    if let Ok(total) = &outcome {
        print!("{}", slowest::table("Slowest builds", &run::build_times()));
        print!("{}", slowest::table("Slowest suites and checks", &total.suite_times));
        print!("{}", slowest::table("Slowest tests", &total.test_times));
    }
    conclude(outcome)
}

/// Prints the failures and the totals.
fn conclude(outcome: Result<Total>) -> ExitCode {
    let total = match outcome {
        Ok(total) => total,
        Err(error) => return exit_code(Err(error)),
    };

    for failure in &total.failures {
        println!("\nFAILED {failure}");
    }
    let left_out = if total.left_out > 0 { format!(", {} left out", total.left_out) } else { String::new() };
    println!("{} passed, {} failed{left_out}", total.passed, total.failed);

    // What CI leaves out would be tested nowhere.
    let is_whole = total.left_out == 0 || !run::is_ci();
    if total.failed == 0 && is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn exit_code(outcome: Result<()>) -> ExitCode {
    let Err(error) = outcome else { return ExitCode::SUCCESS };
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}
