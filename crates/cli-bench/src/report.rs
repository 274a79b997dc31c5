//! How one run is printed.
//!
//! Invariant: text and JSON carry the same values.

use super::arguments::{Consistency, Extent, Format, Load, RangeContent, V2Call, Workload};
use super::numbers::{decimal, milliseconds, nanoseconds};
use super::recorder::CallStats;
use super::run::Measurement;
use super::schedule::{Limit, Pace};
use super::table::Table;
use quorate_go_compat::{count, counted};
use serde_json::{Value, json};
use std::fmt::Write;

/// Characters of the longest bar of a histogram.
const BAR_WIDTH: u64 = 40;

/// The result of a run as the user asked for it.
pub(crate) fn print(measurement: &Measurement, format: Format) -> String {
    match format {
        Format::Json => format!("{:#}\n", json_of(measurement)),
        Format::Simple | Format::Markdown => text_of(measurement),
    }
}

/// What each call does, in words.
pub(crate) fn describe(workload: Workload) -> String {
    let read = |consistency| match consistency {
        Consistency::Linearizable => "linearizable",
        Consistency::Serializable => "serializable",
    };
    match workload {
        Workload::Put => "put".to_owned(),
        Workload::Fill => "fill".to_owned(),
        Workload::Range { consistency, extent, content } => {
            let extent = match extent {
                Extent::Key => String::new(),
                Extent::Prefix { limit: 0 } => " of the prefix".to_owned(),
                Extent::Prefix { limit } => format!(" of the prefix, at most {} keys", count(limit as u64)),
            };
            let content = if content == RangeContent::Count { ", count only" } else { "" };
            format!("{} range{extent}{content}", read(consistency))
        }
        Workload::Txn => "guarded update".to_owned(),
        Workload::Watch { watchers } => format!("puts seen by {}", counted(watchers as u64, "watcher")),
        Workload::WatchLatency => "put until its event is seen".to_owned(),
        Workload::Lease { ttl_s } => format!("lease grant, keep-alive, revoke (TTL {ttl_s} s)"),
        Workload::Mixed { reads, writes, consistency } => {
            format!("{reads} {} reads to {writes} writes", read(consistency))
        }
        Workload::V2(V2Call::Set) => "v2 set".to_owned(),
        Workload::V2(V2Call::Get) => "v2 get".to_owned(),
        Workload::V2(V2Call::Fill) => "v2 fill".to_owned(),
        Workload::Kubernetes(cluster) => format!("Kubernetes with {}", counted(cluster.nodes, "node")),
    }
}

/// Describes the amount, rate and concurrency of a run.
pub(crate) fn describe_load(workload: Workload, load: &Load) -> String {
    let unit = if matches!(workload, Workload::Lease { .. }) { "cycle" } else { "call" };
    let amount = match load.limit {
        Limit::Calls(total) => counted(total, unit),
        Limit::Time(time) => format!("{time:?}"),
    };
    let pace = match load.pace {
        Pace::Unpaced => String::new(),
        Pace::PerSecond(rate) => format!(" at {}/s", decimal(rate)),
    };
    let payload_spec = &load.payload_spec;
    if let Workload::Kubernetes(cluster) = workload {
        let compaction =
            cluster.compaction.map_or("no compaction".to_owned(), |period| format!("compaction every {period:?}"));
        let (servers, objects) =
            (counted(load.connections as u64, "API server"), counted(payload_spec.key_space, "object"));
        return format!("{servers}, {objects}, writes for {amount}{pace}, {compaction}");
    }
    format!(
        "{} on {}, {amount}{pace}, {} of {}, values of {}",
        counted(load.clients as u64, "client"),
        counted(load.connections as u64, "connection"),
        counted(payload_spec.key_space, "key"),
        counted(payload_spec.key_size as u64, "byte"),
        counted(payload_spec.value_size as u64, "byte")
    )
}

fn text_of(measurement: &Measurement) -> String {
    let Measurement { primary, parts, .. } = measurement;
    let mut text = String::new();
    let mut line = |name: &str, what: String| {
        let _ = writeln!(text, "{name:<12}{what}");
    };
    line("work", describe(measurement.workload));
    line("load", describe_load(measurement.workload, &measurement.load));
    line("servers", measurement.endpoints.join(", "));
    let ended = if measurement.interrupted { ", interrupted" } else { "" };
    line("time", format!("{} s{ended}", decimal(measurement.elapsed.as_secs_f64())));
    line("throughput", format!("{} {}/s", decimal(measurement.throughput()), primary.name));
    line("succeeded", count(primary.latency.count()));
    for (name, number) in &measurement.notes {
        line("note", format!("{} {name}", count(*number)));
    }
    line("failed", count(measurement.failed()));
    for part in parts {
        for (status, number) in part.failures.by_text() {
            line("", format!("{} {}: {status}", count(number), part.name));
        }
    }
    text.push('\n');
    text.push_str(&latencies(measurement).text());
    text.push('\n');
    text.push_str(&bars(primary));
    text
}

/// A line for all calls and, if there are several kinds, one for each.
fn latencies(measurement: &Measurement) -> Table {
    let mut head = vec!["latency", "succeeded", "failed", "per second"];
    head.extend(measurement.primary.latency.summary().map(|(name, _)| name));
    let mut table = Table::new(head);
    // In a fan-out and in the Kubernetes load, the primary result is one of the parts, which has its own line.
    let whole = (!matches!(measurement.workload, Workload::Watch { .. } | Workload::Kubernetes(_)))
        .then_some(&measurement.primary);
    let parts: &[CallStats] = match &measurement.parts[..] {
        [_] => &[],
        parts => parts,
    };
    for stats in whole.into_iter().chain(parts) {
        let latency = &stats.latency;
        let mut row = vec![
            stats.name.to_owned(),
            count(latency.count()),
            count(stats.failures.count()),
            decimal(measurement.per_second(latency.count())),
        ];
        row.extend(latency.summary().map(|(_, time_ns)| nanoseconds(time_ns)));
        table.push(row);
    }
    table
}

/// The histogram with one bar for each row.
fn bars(stats: &CallStats) -> String {
    let latency = &stats.latency;
    let rows = latency.rows();
    let most = rows.iter().map(|row| row.count).max().unwrap_or(0);
    let total = latency.count();
    let mut table = Table::new(["up to", stats.name, "share", "so far"]);
    let mut so_far = 0;
    for row in &rows {
        so_far += row.count;
        let share = |part: u64| format!("{:.2} %", part as f64 * 100.0 / total as f64);
        table.push(vec![bound(row.up_to_ns), count(row.count), share(row.count), share(so_far)]);
    }
    let table = table.text();
    let mut lines = table.lines();
    let mut text = format!("{}\n", lines.next().unwrap_or(""));
    for (line, row) in lines.zip(&rows) {
        // A row in use has a bar, however short.
        let width = (row.count * BAR_WIDTH).div_ceil(most);
        let _ = writeln!(text, "{}", format!("{line}  {}", "#".repeat(width as usize)).trim_end());
    }
    text
}

/// The bound of a row, which is a round number.
fn bound(up_to_ns: u64) -> String {
    match up_to_ns {
        0..1_000_000 => format!("{} us", up_to_ns / 1_000),
        1_000_000..1_000_000_000 => format!("{} ms", up_to_ns / 1_000_000),
        _ => format!("{} s", up_to_ns / 1_000_000_000),
    }
}

/// The run as JSON. Times are in milliseconds but for `seconds`.
pub(crate) fn json_of(measurement: &Measurement) -> Value {
    let load = &measurement.load;
    let notes = measurement.notes.iter().map(|(name, number)| (name.replace(' ', "_"), *number)).collect();
    let mut value = stats_json(&measurement.primary, measurement);
    let object = value.as_object_mut().expect("a series is an object");
    object.remove("name");
    object.insert("work".into(), json!(describe(measurement.workload)));
    object.insert("load".into(), load_json(measurement.workload, load));
    object.insert("endpoints".into(), json!(measurement.endpoints));
    object.insert("seconds".into(), json!(measurement.elapsed.as_secs_f64()));
    object.insert("interrupted".into(), json!(measurement.interrupted));
    object.insert("notes".into(), notes);
    object.insert("parts".into(), measurement.parts.iter().map(|part| stats_json(part, measurement)).collect());
    value
}

/// The load as JSON.
pub(crate) fn load_json(workload: Workload, load: &Load) -> Value {
    let (calls, time) = match load.limit {
        Limit::Calls(total) => (json!(total), Value::Null),
        Limit::Time(time) => (Value::Null, json!(time.as_secs_f64())),
    };
    let rate = match load.pace {
        Pace::Unpaced => 0.0,
        Pace::PerSecond(rate) => rate,
    };
    let mut value = json!({
        "clients": load.clients,
        "connections": load.connections,
        "total": calls,
        "duration_seconds": time,
        "rate": rate,
        "key_prefix": load.payload_spec.key_prefix,
        "key_size": load.payload_spec.key_size,
        "key_space": load.payload_spec.key_space,
        "value_size": load.payload_spec.value_size,
        "seed": load.payload_spec.seed,
        "timeout_seconds": load.timeout.as_secs_f64(),
        "threads": load.threads,
    });
    if let Workload::Kubernetes(cluster) = workload {
        value["nodes"] = json!(cluster.nodes);
        value["compaction_seconds"] = json!(cluster.compaction.map(|period| period.as_secs_f64()));
        // Each kind of object has its own sizes.
        value["key_size"] = Value::Null;
        value["value_size"] = Value::Null;
    }
    value
}

fn stats_json(stats: &CallStats, measurement: &Measurement) -> Value {
    let latency = &stats.latency;
    let times: Value = latency.summary().map(|(name, time_ns)| (name, milliseconds(time_ns))).collect();
    let rows = latency.rows();
    json!({
        "name": stats.name,
        "succeeded": latency.count(),
        "failed": stats.failures.count(),
        "failures": Value::from_iter(stats.failures.by_text()),
        "per_second": measurement.per_second(latency.count()),
        "latency_ms": times,
        "histogram": rows.iter().map(|row| json!({"up_to_ms": milliseconds(row.up_to_ns), "count": row.count}))
            .collect::<Vec<_>>(),
    })
}

#[cfg(test)]
pub(super) mod tests;
