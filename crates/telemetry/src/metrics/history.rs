//! A member's metrics of the last hour, so that the dashboard's charts survive a reload of the page.
//!
//! There is one row for each ten seconds, with the rates and percentiles of that interval.

use super::{Histogram, Metrics};
use parking_lot::Mutex;
use quorate_net::grpc::status::Code;
use quorate_net::ticker;
use quorate_store::reader::StoreReader;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The interval between two rows.
const INTERVAL: Duration = Duration::from_secs(10);
/// An hour.
const ROWS_MAX: usize = 360;
/// What a row holds.
const COLUMNS: [&str; 6] = ["time", "requests", "failed", "latency", "sync", "bytes"];

/// The rows, the oldest first.
#[derive(Debug, Default)]
pub struct MetricsHistory(Mutex<VecDeque<[Value; COLUMNS.len()]>>);

impl MetricsHistory {
    /// As JSON. Times are Unix seconds, requests are counted per second, latencies are the 99th percentile in seconds.
    pub fn text(&self) -> String {
        let rows = self.0.lock();
        json!({ "interval_seconds": INTERVAL.as_secs(), "columns": COLUMNS, "rows": *rows }).to_string()
    }

    fn add(&self, row: [Value; COLUMNS.len()]) {
        let mut rows = self.0.lock();
        if rows.len() == ROWS_MAX {
            rows.pop_front();
        }
        rows.push_back(row);
    }
}

/// A sample of the cumulative counters.
struct Totals {
    requests: u64,
    failed: u64,
    latency: Vec<(f64, u64)>,
    sync: Vec<(f64, u64)>,
}

impl Totals {
    fn of(metrics: &Metrics) -> Self {
        let (mut requests, mut failed) = (0, 0);
        for method in &metrics.methods {
            let all: u64 = method.handled.iter().map(super::Counter::get).sum();
            requests += all;
            failed += all - method.handled[Code::Ok as usize].get();
        }
        let timed = metrics.methods.iter().flat_map(|method| [&method.succeeded_seconds, &method.failed_seconds]);
        Self { requests, failed, latency: buckets(timed), sync: buckets([&metrics.wal_times.sync_seconds]) }
    }
}

/// The buckets of histograms that have the same bounds, added up. The last has no bound.
fn buckets<'a>(histograms: impl IntoIterator<Item = &'a Histogram>) -> Vec<(f64, u64)> {
    let mut sum: Vec<(f64, u64)> = Vec::new();
    for histogram in histograms {
        let (mut cumulated, all, _) = histogram.read();
        cumulated.push((f64::INFINITY, all));
        match sum.is_empty() {
            true => sum = cumulated,
            false => sum.iter_mut().zip(cumulated).for_each(|(bucket, more)| bucket.1 += more.1),
        }
    }
    sum
}

/// Returns the 99th percentile of the values between two samples, as Prometheus estimates it, or `None` if there were no
/// values.
fn percentile_99(before: &[(f64, u64)], after: &[(f64, u64)]) -> Option<f64> {
    let grown: Vec<(f64, u64)> =
        before.iter().zip(after).map(|(before, after)| (after.0, after.1.saturating_sub(before.1))).collect();
    let all = grown.last()?.1;
    let wanted = all as f64 * 0.99;
    let (mut floor, mut below) = (0.0, 0);
    for (bound, reached) in grown {
        if all > 0 && reached as f64 >= wanted {
            let share = (wanted - below as f64) / (reached - below).max(1) as f64;
            return Some(if bound.is_finite() { floor + (bound - floor) * share } else { floor });
        }
        (floor, below) = (bound, reached);
    }
    None
}

/// Adds a row every ten seconds for as long as the member runs, and updates the free space of the data directory's disk.
pub async fn run_sampler(metrics: Arc<Metrics>, reader: StoreReader, directory: PathBuf) {
    let mut before = Totals::of(&metrics);
    loop {
        // Use a blocking thread, so that a hanging disk does not stall other tasks.
        let directory = directory.clone();
        if let Ok(Ok(disk)) = tokio::task::spawn_blocking(move || rustix::fs::statvfs(&directory)).await {
            let free_bytes = i64::try_from(disk.f_bavail * disk.f_frsize).unwrap_or(i64::MAX);
            metrics.counts.disk_free_bytes.set(if disk.f_blocks == 0 { -1 } else { free_bytes });
        }
        ticker::tick(INTERVAL).await;
        let after = Totals::of(&metrics);
        let per_second = |before: u64, after: u64| (after - before) as f64 / INTERVAL.as_secs_f64();
        metrics.history.add([
            json!(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()),
            json!(per_second(before.requests, after.requests)),
            json!(per_second(before.failed, after.failed)),
            json!(percentile_99(&before.latency, &after.latency)),
            json!(percentile_99(&before.sync, &after.sync)),
            json!(reader.space().live_bytes()),
        ]);
        before = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_covers_the_values_between_two_samples() {
        let histogram = Histogram::exponential(1.0, 2.0, 3);
        histogram.observe_times(100.0, 1_000);
        let before = buckets([&histogram]);
        assert_eq!(percentile_99(&before, &buckets([&histogram])), None);
        histogram.observe_times(1.5, 100);
        let after = buckets([&histogram]);
        assert!(percentile_99(&before, &after).is_some_and(|seconds| (seconds - 1.99).abs() < 1e-9));
        histogram.observe_times(50.0, 100);
        assert_eq!(percentile_99(&after, &buckets([&histogram])), Some(4.0), "beyond the last bound");
    }

    #[test]
    fn an_hour_is_kept() {
        let history = MetricsHistory::default();
        for time in 0..=ROWS_MAX {
            history.add([json!(time), json!(0.5), json!(0), Value::Null, json!(0.001), json!(1)]);
        }
        let kept: Value = serde_json::from_str(&history.text()).expect("JSON");
        let rows = kept["rows"].as_array().expect("rows");
        assert_eq!((rows.len(), &rows[0]), (ROWS_MAX, &json!([1, 0.5, 0, null, 0.001, 1])));
    }
}
