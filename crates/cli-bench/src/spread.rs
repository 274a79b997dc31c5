//! Summarizes metrics over several rounds, for one server or for two.
//!
//! A ratio divides A's value by B's of the same round, so a temporary slowdown of the machine affects both. The table shows the
//! median of these ratios.

use super::numbers::{decimal, median};
use super::table::Table;
use quorate_go_compat::counted;
use serde_json::{Value, json};

/// The median, minimum and maximum over all rounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Spread {
    median: f64,
    low: f64,
    high: f64,
}

impl Spread {
    /// `None` unless every round has a value.
    fn of(values: impl Iterator<Item = Option<f64>>) -> Option<Self> {
        let values: Vec<f64> = values.collect::<Option<_>>()?;
        let low = values.iter().copied().min_by(f64::total_cmp)?;
        let high = values.iter().copied().max_by(f64::total_cmp)?;
        Some(Self { median: median(&values)?, low, high })
    }

    fn text(spread: Option<Self>) -> String {
        match spread {
            None => "-".to_owned(),
            Some(Self { median, low, high }) if low == high => decimal(median),
            Some(Self { median, low, high }) => format!("{} ({} - {})", decimal(median), decimal(low), decimal(high)),
        }
    }

    pub(crate) fn json(spread: Option<Self>) -> Value {
        spread.map_or(Value::Null, |spread| json!({"median": spread.median, "low": spread.low, "high": spread.high}))
    }
}

/// One row of the table.
pub(crate) struct SummaryRow {
    /// The metric's name with its unit.
    pub(crate) name: String,
    /// The metric's spread for each server.
    pub(crate) spreads: Vec<Option<Spread>>,
    pub(crate) ratio: Option<Spread>,
}

impl SummaryRow {
    /// Builds a row from `runs`, which is indexed by server and then by round. `value` reads the metric from one run.
    pub(crate) fn of<Run>(name: &str, unit: &str, runs: &[&[Run]], value: impl Fn(&Run) -> Option<f64>) -> Self {
        let ratio = |(a, b)| Some(value(a)? / value(b).filter(|b| *b != 0.0)?);
        let ratio = match runs {
            [a, b] => Spread::of(a.iter().zip(*b).map(ratio)),
            _ => None,
        };
        let spreads = runs.iter().map(|rounds| Spread::of(rounds.iter().map(&value))).collect();
        Self { name: format!("{name} ({unit})"), spreads, ratio }
    }
}

/// A column for each server and, if there are two, one for their ratio.
pub(crate) fn table(rounds: usize, names: &[&str], rows: Vec<SummaryRow>) -> Table {
    let rounds = counted(rounds as u64, "round");
    let mut table = match names {
        [a, b] => Table::new([&*rounds, &format!("A: {a}"), &format!("B: {b}"), "A / B"]),
        names => Table::new([&*rounds, names[0]]),
    };
    for row in rows {
        let ratio = (names.len() == 2).then_some(row.ratio);
        let cells = row.spreads.into_iter().chain(ratio).map(Spread::text);
        table.push(std::iter::once(row.name).chain(cells).collect());
    }
    table
}
