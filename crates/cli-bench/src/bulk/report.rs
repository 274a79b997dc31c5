//! The rounds of a chore, A B A B …, and how their figures are printed.
//!
//! Invariant: every run of a chore gives the same figures in the same order.

use super::arguments::Plan;
use super::chores::{self, Figure};
use crate::progress::Progress;
use crate::spread::{self, Line, Spread};
use crate::table::Table;
use anyhow::Context;
use clap::ValueEnum;
use quorate_go_compat::counted;
use serde_json::{Value, json};

/// What the rounds found.
pub(crate) struct Results {
    caption: String,
    /// The programs' names.
    names: Vec<String>,
    /// Of each program, of each round.
    runs: Vec<Vec<Vec<Figure>>>,
}

/// Runs the whole plan.
pub(crate) async fn run(plan: &Plan, progress: &Progress) -> anyhow::Result<Results> {
    let names: Vec<String> = plan.binaries.iter().map(|binary| binary.display().to_string()).collect();
    let mut runs = vec![Vec::new(); names.len()];
    for round in 1..=plan.rounds {
        for ((binary, name), runs) in plan.binaries.iter().zip(&names).zip(&mut runs) {
            let title = format!("round {round} of {}, {name}", plan.rounds);
            runs.push(chores::run(plan, binary, &progress.titled(&title)).await.with_context(|| name.clone())?);
        }
    }
    let value_size = plan.load.shape.value_size;
    let chore = plan.chore.to_possible_value().expect("every chore has a name");
    let caption = format!("{}: {}, values of {value_size} bytes", chore.get_name(), counted(plan.keys, "key"));
    Ok(Results { caption, names, runs })
}

impl Results {
    fn lines(&self) -> Vec<Line> {
        let runs: Vec<_> = self.runs.iter().map(Vec::as_slice).collect();
        let figures = runs[0][0].iter().enumerate();
        figures.map(|(place, figure)| Line::of(figure.name, figure.unit, &runs, |run| Some(run[place].value))).collect()
    }

    fn table(&self) -> Table {
        let names: Vec<&str> = self.names.iter().map(String::as_str).collect();
        spread::table(self.runs[0].len(), &names, self.lines())
    }
}

/// Formats the results for a terminal.
pub(crate) fn text(found: &Results) -> String {
    format!("{}\n\n{}", found.caption, found.table().text())
}

/// Formats the results as Markdown.
pub(crate) fn markdown(found: &Results) -> String {
    format!("{}\n\n{}", found.caption, found.table().markdown())
}

/// Formats the results as JSON.
pub(crate) fn json(found: &Results) -> Value {
    let figures = found.lines().into_iter().map(|line| {
        let spreads: Vec<Value> = line.spreads.into_iter().map(Spread::json).collect();
        json!({"figure": line.name, "programs": spreads, "ratio": Spread::json(line.ratio)})
    });
    json!({"work": found.caption, "programs": found.names, "figures": figures.collect::<Vec<_>>()})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(programs: usize) -> Results {
        let run = |value| vec![Figure { name: "backup", unit: "s", value }];
        let runs = vec![vec![run(1.0), run(2.0), run(6.0)], vec![run(2.0), run(2.0), run(3.0)]];
        let names = ["a", "b"].map(str::to_owned).into_iter().take(programs).collect();
        Results { caption: "snapshot".to_owned(), names, runs: runs.into_iter().take(programs).collect() }
    }

    #[test]
    fn two_programs_have_a_ratio_of_the_same_round() {
        let row = text(&found(2)).lines().last().unwrap().to_owned();
        assert_eq!(
            row.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect::<Vec<_>>(),
            ["backup (s)", "2.00 (1.00 - 6.00)", "2.00 (2.00 - 3.00)", "1.00 (0.500 - 2.00)"]
        );
    }

    #[test]
    fn one_program_stands_alone() {
        assert!(markdown(&found(1)).ends_with("| backup (s) | 2.00 (1.00 - 6.00) |\n"));
        assert_eq!(json(&found(1))["figures"][0]["ratio"], Value::Null);
    }
}
