//! The results of a comparison, and their output formats.
//!
//! This file chooses the metrics to compare, and writes the text around their table.

use super::plan::{Pair, Plan};
use crate::arguments::Workload;
use crate::kubernetes::Part;
use crate::numbers::{mebibytes, milliseconds};
use crate::report::{describe, describe_load, json_of, load_json};
use crate::run::Measurement;
use crate::spread::{self, Spread, SummaryRow};
use crate::table::Table;
use quorate_go_compat::counted;
use serde_json::{Value, json};

/// What the servers used during one run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Usage {
    /// The CPU time of all members during the measured part.
    pub(crate) cpu_seconds: f64,
    /// The highest peak memory of any member.
    pub(crate) peak_memory_bytes: u64,
    /// The size of the largest data directory.
    pub(crate) disk_bytes: u64,
}

/// One run on one side.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    pub(crate) measurement: Measurement,
    /// `None` for servers that were not started here.
    pub(crate) usage: Option<Usage>,
}

/// All runs; each side has as many samples as there were rounds.
#[derive(Clone, Debug)]
pub(crate) struct Comparison {
    pub(crate) plan: Plan,
    pub(crate) samples: Pair<Vec<Sample>>,
}

/// A metric, with the function that reads it from a run.
struct Metric {
    name: &'static str,
    unit: &'static str,
    of: fn(&Sample) -> Option<f64>,
}

/// The lines of the table.
const METRICS: [Metric; 8] = [
    Metric { name: "throughput", unit: "per second", of: |sample| Some(sample.measurement.throughput()) },
    Metric { name: "latency p50", unit: "ms", of: |sample| Some(sample.measurement.percentile_ms(500)) },
    Metric { name: "latency p99", unit: "ms", of: |sample| Some(sample.measurement.percentile_ms(990)) },
    Metric { name: "latency max", unit: "ms", of: |sample| Some(sample.measurement.max_ms()) },
    Metric { name: "server CPU per 100,000", unit: "s", of: cpu_seconds_per_100_000 },
    Metric { name: "peak memory", unit: "MiB", of: |sample| Some(mebibytes(sample.usage?.peak_memory_bytes)) },
    Metric { name: "disk used", unit: "MiB", of: |sample| Some(mebibytes(sample.usage?.disk_bytes)) },
    Metric { name: "failed", unit: "calls", of: |sample| Some(sample.measurement.failed() as f64) },
];

/// The further lines of the Kubernetes load, whose throughput and latency are those of its writes.
const KUBERNETES_METRICS: [Metric; 4] = [
    Metric { name: "watch delay p50", unit: "ms", of: |sample| percentile_ms(sample, Part::WatchDelay, 500) },
    Metric { name: "watch delay p99", unit: "ms", of: |sample| percentile_ms(sample, Part::WatchDelay, 990) },
    Metric { name: "page p50", unit: "ms", of: |sample| percentile_ms(sample, Part::Page, 500) },
    Metric { name: "page p99", unit: "ms", of: |sample| percentile_ms(sample, Part::Page, 990) },
];

/// A part without a success has no latency.
fn percentile_ms(sample: &Sample, part: Part, thousandths: u64) -> Option<f64> {
    let latency = &sample.measurement.parts[part as usize].latency;
    (latency.count() > 0).then(|| milliseconds(latency.percentile_ns(thousandths)))
}

fn cpu_seconds_per_100_000(sample: &Sample) -> Option<f64> {
    let succeeded = sample.measurement.primary.latency.count();
    let usage = sample.usage?;
    (succeeded > 0).then(|| usage.cpu_seconds * 100_000.0 / succeeded as f64)
}

impl Comparison {
    /// Whether all runs measured something and no server answered wrongly.
    pub(crate) fn is_valid(&self) -> bool {
        self.samples.a.iter().chain(&self.samples.b).all(|sample| sample.measurement.is_valid())
    }

    fn metrics(&self) -> impl Iterator<Item = &'static Metric> {
        let further: &[Metric] =
            if matches!(self.plan.workload, Workload::Kubernetes(_)) { &KUBERNETES_METRICS } else { &[] };
        METRICS.iter().chain(further)
    }

    fn rows(&self) -> Vec<SummaryRow> {
        let runs = [&self.samples.a[..], &self.samples.b[..]];
        self.metrics().map(|metric| SummaryRow::of(metric.name, metric.unit, &runs, metric.of)).collect()
    }

    fn table(&self) -> Table {
        spread::table(self.plan.rounds, &[&self.plan.names.a, &self.plan.names.b], self.rows())
    }

    fn caption(&self) -> String {
        let members = self.plan.sides.a.members();
        let members = members.map_or(String::new(), |members| format!(", {}", counted(members as u64, "member")));
        format!("{}{members}: {}", describe(self.plan.workload), describe_load(self.plan.workload, &self.plan.load))
    }

    /// Lists the failed calls and the wrong responses, one on each line.
    fn failure_report(&self) -> String {
        let mut text = String::new();
        for (side, samples) in [("A", &self.samples.a), ("B", &self.samples.b)] {
            for (round, sample) in samples.iter().enumerate() {
                let round = round + 1;
                for part in &sample.measurement.parts {
                    for (status, number) in part.failures.by_text() {
                        text.push_str(&format!("{side}, round {round}: {number} failed: {}: {status}\n", part.name));
                    }
                }
                for (note, number) in sample.measurement.notes.iter().filter(|_| sample.measurement.is_incorrect) {
                    text.push_str(&format!("{side}, round {round}: {number} {note}\n"));
                }
            }
        }
        text
    }
}

/// Formats the comparison for a terminal.
pub(crate) fn text(comparison: &Comparison) -> String {
    format!("{}\n\n{}{}", comparison.caption(), comparison.table().text(), comparison.failure_report())
}

/// Formats the comparison as Markdown.
pub(crate) fn markdown(comparison: &Comparison) -> String {
    let failure_report: String = comparison.failure_report().lines().map(|line| format!("\n- {line}")).collect();
    let list = if failure_report.is_empty() { String::new() } else { format!("{failure_report}\n") };
    format!("{}\n\n{}{list}", comparison.caption(), comparison.table().markdown())
}

/// Formats the metrics of the table, and every run in full, as JSON.
pub(crate) fn json(comparison: &Comparison) -> Value {
    let Comparison { plan, samples } = comparison;
    let line_json = |(metric, line): (&Metric, SummaryRow)| {
        json!({
            "figure": metric.name,
            "unit": metric.unit,
            "a": Spread::json(line.spreads[0]),
            "b": Spread::json(line.spreads[1]),
            "ratio": Spread::json(line.ratio),
        })
    };
    let run_json = |sample: &Sample| {
        let mut run = json_of(&sample.measurement);
        let usage = sample.usage.map_or(Value::Null, |usage| {
            json!({
                "cpu_seconds": usage.cpu_seconds,
                "peak_memory_bytes": usage.peak_memory_bytes,
                "disk_bytes": usage.disk_bytes,
            })
        });
        run.as_object_mut().expect("a run is an object").insert("usage".into(), usage);
        run
    };
    json!({
        "work": describe(plan.workload),
        "load": load_json(plan.workload, &plan.load),
        "members": plan.sides.a.members(),
        "rounds": plan.rounds,
        "names": {"a": plan.names.a, "b": plan.names.b},
        "figures": comparison.metrics().zip(comparison.rows()).map(line_json).collect::<Vec<_>>(),
        "runs": {
            "a": samples.a.iter().map(run_json).collect::<Vec<_>>(),
            "b": samples.b.iter().map(run_json).collect::<Vec<_>>(),
        },
    })
}

#[cfg(test)]
mod tests;
