//! The entry point of `quorate bench`: starts the runtime, prints the results and returns the exit code.
//!
//! Only results go to stdout, so that they can be piped. Everything else goes to stderr.

use super::arguments::Format;
use super::command_line::{Action, Request, parse};
use super::prepared::prepare;
use super::progress::Progress;
use super::report;
use super::{bulk, compare};
use anyhow::{Context, bail};
use quorate_cli_common::interrupt::interrupted;

const MEASURED: i32 = 0;
const FAILED: i32 = 1;

/// Runs `quorate bench` with the arguments that follow these two words.
///
/// Returns the exit code: 0 measured, 1 no connection, nothing succeeded, watch events were lost or a write of the
/// Kubernetes load failed, 2 wrong usage.
#[must_use]
pub fn main(arguments: Vec<String>) -> i32 {
    let request = match parse(&arguments, |name| std::env::var(name).ok()) {
        Ok(request) => request,
        Err(error) => {
            // If the message cannot be printed, the exit code still reports the error.
            let _ = error.print();
            return error.exit_code();
        }
    };
    match run_request(request) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("Error: {error:#}");
            FAILED
        }
    }
}

fn run_request(request: Request) -> anyhow::Result<i32> {
    // The current-thread runtime uses the least CPU, which matters when the generator shares a machine with its server.
    let mut builder = match request.action.load().threads {
        1 => tokio::runtime::Builder::new_current_thread(),
        threads => {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(threads);
            builder
        }
    };
    let runtime = builder.enable_all().build().context("starting the runtime")?;
    let progress = |title: &str| {
        if request.progress_wanted { Progress::on_terminal(title) } else { Progress::Silent }
    };
    runtime.block_on(async {
        match &request.action {
            Action::Measure { workload, load, endpoints } => {
                let progress = progress(&report::describe(*workload));
                let prepared = prepare(*workload, load, endpoints, &progress).await?;
                let measurement = prepared.measure(load, endpoints, &progress).await?;
                write_out(&report::print(&measurement, request.format))?;
                Ok(if measurement.is_valid() { MEASURED } else { FAILED })
            }
            Action::Compare(plan) => {
                let comparison = unless_interrupted(compare::run(plan, &progress("compare"))).await?;
                write_out(&match request.format {
                    Format::Simple => compare::text(&comparison),
                    Format::Markdown => compare::markdown(&comparison),
                    Format::Json => format!("{:#}\n", compare::json(&comparison)),
                })?;
                Ok(if comparison.is_valid() { MEASURED } else { FAILED })
            }
            Action::Bulk(plan) => {
                let found = unless_interrupted(bulk::run(plan, &progress("bulk"))).await?;
                write_out(&match request.format {
                    Format::Simple => bulk::text(&found),
                    Format::Markdown => bulk::markdown(&found),
                    Format::Json => format!("{:#}\n", bulk::json(&found)),
                })?;
                Ok(MEASURED)
            }
        }
    })
}

async fn unless_interrupted<T>(rounds: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    // Dropping the rounds drops the cluster that runs.
    tokio::select! {
        outcome = rounds => outcome,
        () = interrupted() => bail!("interrupted"),
    }
}

fn write_out(text: &str) -> anyhow::Result<()> {
    quorate_cli_common::output::write(text.as_bytes()).context("writing the result")
}
