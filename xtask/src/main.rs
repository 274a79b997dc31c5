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
mod slowest;
mod soak;
mod steps;
mod test_bin;
mod tidy;
mod tools;

use std::process::ExitCode;

use anyhow::Context;

const USAGE: &str = "usage: cargo xtask COMMAND

  test           every test for which this machine has the programs; the others are named with what to install
  test --quick   the workspace's own tests only
  test --lints   test, and ci-lints beside it
  test PART [PATTERN]
                 the tests of one crate (store) or Go suite (cluster) whose names match; go/backup names the suite
  soak MINUTES   the simulator, random requests and real faults, for about so long and with new seeds
  drill [DURATION]
                 runs the cluster of the production checklist through an operator's days, for 10m or so long (90s, 1h)
  performance [PART...]
                 measures the release build beside etcd and prints the tables of docs/performance.md
  performance costs
                 counts the system calls, wake-ups, messages, syncs, allocations and instructions of calls, beside the last release
  generate       rewrites the code that is generated from the .proto files
  ci             the same as test --lints
  ci-lints       formatters, linters, documentation, licenses of dependencies, and tidy
  tidy           the rules of the repository that no compiler knows
  test-clients   the published clients and the recipes, against the programs in target/test-bin
  missing        Debian's packages that the tests need and this machine lacks
  test-programs  builds the binary and the test programs into target/test-bin and runs nothing

With RELEASE_CHECK=1, test also runs the repeats, all seeds and the upgrades from every release, on the release build.";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let outcome = match arguments.as_slice() {
        ["test"] => steps::test(Vec::new()),
        ["test", "--lints"] | ["ci"] => steps::test_with_lints(),
        ["test", "--quick"] => steps::test_quick(),
        ["test", part] => steps::test_part(part, None),
        ["test", part, pattern] => steps::test_part(part, Some(pattern)),
        ["soak", minutes] => minutes.parse().context("soak takes a number of minutes").and_then(soak::soak),
        ["drill"] => drill::drill("10m"),
        ["drill", duration] => drill::drill(duration),
        ["performance", rest @ ..] => match performance::measure(rest) {
            Ok(()) => return ExitCode::SUCCESS,
            Err(error) => Err(error),
        },
        ["generate"] => match generate::generate() {
            Ok(()) => return ExitCode::SUCCESS,
            Err(error) => Err(error),
        },
        ["ci-lints"] => lints::lints(),
        ["tidy"] => lints::tidy(),
        ["test-clients"] => steps::test_clients(),
        ["missing"] => {
            println!("{}", tools::missing_packages().join(" "));
            return ExitCode::SUCCESS;
        }
        ["test-programs"] => steps::test_programs(),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(total) => {
            print!("{}", slowest::table("Slowest builds", &run::build_times()));
            print!("{}", slowest::table("Slowest suites and checks", &total.suite_times));
            print!("{}", slowest::table("Slowest tests", &total.test_times));
            for failure in &total.failures {
                println!("\nFAILED {failure}");
            }
            let left_out = if total.left_out > 0 { format!(", {} left out", total.left_out) } else { String::new() };
            println!("{} passed, {} failed{left_out}", total.passed, total.failed);
            // What CI leaves out would be tested nowhere.
            let is_whole = total.left_out == 0 || !tools::is_ci();
            if total.failed == 0 && is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
