//! Runs the rounds of an operation, A B A B …, and prints their metrics.
//!
//! Invariant: every run of an operation gives the same metrics in the same order.

use super::arguments::Plan;
use super::operations::{self, Metric};
use crate::progress::Progress;
use crate::spread::{self, Spread, SummaryRow};
use crate::table::Table;
use anyhow::Context;
use clap::ValueEnum;
use quorate_go_compat::counted;
use serde_json::{Value, json};

/// The results of all rounds.
pub(crate) struct Results {
    caption: String,
    /// The programs' names.
    names: Vec<String>,
    /// The metrics, indexed by program and then by round.
    runs: Vec<Vec<Vec<Metric>>>,
}

/// Runs the whole plan.
pub(crate) async fn run(plan: &Plan, progress: &Progress) -> anyhow::Result<Results> {
    let names: Vec<String> = plan.binaries.iter().map(|binary| binary.display().to_string()).collect();
    let mut runs = vec![Vec::new(); names.len()];
    for round in 1..=plan.rounds {
        for ((binary, name), runs) in plan.binaries.iter().zip(&names).zip(&mut runs) {
            let title = format!("round {round} of {}, {name}", plan.rounds);
            runs.push(operations::run(plan, binary, &progress.titled(&title)).await.with_context(|| name.clone())?);
        }
    }
    let value_size = plan.load.payload_spec.value_size;
    let operation = plan.operation.to_possible_value().expect("every chore has a name");
    let caption = format!("{}: {}, values of {value_size} bytes", operation.get_name(), counted(plan.keys, "key"));
    Ok(Results { caption, names, runs })
}

impl Results {
    fn rows(&self) -> Vec<SummaryRow> {
        let runs: Vec<_> = self.runs.iter().map(Vec::as_slice).collect();
        let metrics = runs[0][0].iter().enumerate();
        metrics
            .map(|(index, metric)| SummaryRow::of(metric.name, metric.unit, &runs, |run| Some(run[index].value)))
            .collect()
    }

    fn table(&self) -> Table {
        let names: Vec<&str> = self.names.iter().map(String::as_str).collect();
        spread::table(self.runs[0].len(), &names, self.rows())
    }
}

/// Formats the results for a terminal.
pub(crate) fn text(results: &Results) -> String {
    format!("{}\n\n{}", results.caption, results.table().text())
}

/// Formats the results as Markdown.
pub(crate) fn markdown(results: &Results) -> String {
    format!("{}\n\n{}", results.caption, results.table().markdown())
}

/// Formats the results as JSON.
pub(crate) fn json(results: &Results) -> Value {
    let metrics = results.rows().into_iter().map(|line| {
        let spreads: Vec<Value> = line.spreads.into_iter().map(Spread::json).collect();
        json!({"figure": line.name, "programs": spreads, "ratio": Spread::json(line.ratio)})
    });
    json!({"work": results.caption, "programs": results.names, "figures": metrics.collect::<Vec<_>>()})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results(programs: usize) -> Results {
        let run = |value| vec![Metric { name: "backup", unit: "s", value }];
        let runs = vec![vec![run(1.0), run(2.0), run(6.0)], vec![run(2.0), run(2.0), run(3.0)]];
        let names = ["a", "b"].map(str::to_owned).into_iter().take(programs).collect();
        Results { caption: "snapshot".to_owned(), names, runs: runs.into_iter().take(programs).collect() }
    }

    #[test]
    fn two_programs_have_a_ratio_of_the_same_round() {
        let row = text(&results(2)).lines().last().unwrap().to_owned();
        assert_eq!(
            row.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect::<Vec<_>>(),
            ["backup (s)", "2.00 (1.00 - 6.00)", "2.00 (2.00 - 3.00)", "1.00 (0.500 - 2.00)"]
        );
    }

    #[test]
    fn one_program_stands_alone() {
        assert!(markdown(&results(1)).ends_with("| backup (s) | 2.00 (1.00 - 6.00) |\n"));
        assert_eq!(json(&results(1))["figures"][0]["ratio"], Value::Null);
    }
}
