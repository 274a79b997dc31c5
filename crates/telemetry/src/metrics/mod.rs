//! The server's metrics, under etcd's names, and the page that Prometheus reads.
//!
//! Each counter is an atomic behind a handle that is resolved once, so no name or label is looked up per call. Figures that exist
//! elsewhere, such as the store's sizes and the node's status, are read when the page is made.

mod appends;
mod cluster_versions;
pub mod common;
mod counts;
mod disk;
pub mod exposition;
mod histogram;
pub mod history;
mod peers;
mod promotions;
mod slow_disk;
mod v2;

pub use appends::{Appends, Rate, SelfStats};
pub use counts::{Counts, DiskTimes, RepairCounters, ScrubCounters, SpanCounters};
pub use histogram::Histogram;
pub use peers::{PeerCounters, RoundTrips, Transfers};
pub use slow_disk::SlowDisk;
pub use v2::{V2Method, V2Requests};

use cluster_versions::ClusterVersions;
use exposition::Exposition;
use parking_lot::Mutex;
use promotions::RefusedPromotions;
use quorate_net::grpc::status::Code;
use quorate_proto::method::Method;
use quorate_store::apply::operation_counts::OperationCounts;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// `--metrics`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MetricsDetail {
    /// Without the times of every method.
    #[default]
    Basic,
    /// With them.
    Extensive,
}

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `amount`.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Relaxed);
    }

    /// The number.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A number that grows and shrinks.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Makes it `value`.
    pub fn set(&self, value: i64) {
        self.0.store(value, Relaxed);
    }

    /// Adds `amount`, which may be below zero.
    pub fn add(&self, amount: i64) {
        self.0.fetch_add(amount, Relaxed);
    }

    /// The number.
    pub fn get(&self) -> i64 {
        self.0.load(Relaxed)
    }
}

/// One method's calls.
#[derive(Debug)]
pub struct MethodCounters {
    pub started: Counter,
    pub messages_received: Counter,
    pub messages_sent: Counter,
    pub handled: [Counter; Code::COUNT],
    /// The latency of successful calls. It is recorded only for the requests that etcd times.
    pub succeeded_seconds: Histogram,
    /// Of calls that failed, in seconds.
    pub failed_seconds: Histogram,
    /// Of all calls, in seconds; with `--metrics=extensive` only.
    pub handling_seconds: Option<Histogram>,
}

/// Upper bounds of the times of gRPC methods, seconds: Prometheus' default.
const HANDLING_BOUNDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// How long commands of one kind took to apply, seconds.
#[derive(Debug)]
pub struct ApplyTimes {
    pub succeeded_seconds: Histogram,
    pub failed_seconds: Histogram,
}

/// The kind of client stream that failed to receive. Send failures are not counted here, because they are failures of the
/// connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamFailure {
    WatchReceive,
    LeaseReceive,
}

impl StreamFailure {
    pub const ALL: [Self; 2] = [Self::WatchReceive, Self::LeaseReceive];

    /// The labels `Type` and `API`.
    pub fn labels(self) -> (&'static str, &'static str) {
        match self {
            Self::WatchReceive => ("receive", "watch"),
            Self::LeaseReceive => ("receive", "lease-keepalive"),
        }
    }
}

/// `client-api-version` of unary and streaming calls: the values seen, up to a bound.
#[derive(Debug, Default)]
pub struct ClientVersions {
    /// A slot keeps the first version that takes it, so counting needs no lock.
    known: [OnceLock<(String, [Counter; 2])>; CLIENT_VERSIONS_MAX],
    unknown: [Counter; 2],
}

/// Maximum number of distinct client versions. All further ones count as unknown.
const CLIENT_VERSIONS_MAX: usize = 16;

/// The name of a client that does not tell its version.
const CLIENT_VERSION_UNKNOWN: &str = "unknown";

impl ClientVersions {
    /// Counts a call.
    pub fn count(&self, version: Option<&str>, streaming: bool) {
        let known = version.filter(|&version| version != CLIENT_VERSION_UNKNOWN).and_then(|version| {
            let mut slots = self.known.iter().map(|slot| slot.get_or_init(|| (version.to_owned(), Default::default())));
            slots.find(|(known, _)| known == version)
        });
        known.map_or(&self.unknown, |(_, counts)| counts)[usize::from(streaming)].increment();
    }

    pub fn all(&self) -> Vec<(String, [u64; 2])> {
        let known = self.known.iter().filter_map(OnceLock::get).map(|(version, counts)| (version.as_str(), counts));
        let mut calls: Vec<_> = known
            .chain([(CLIENT_VERSION_UNKNOWN, &self.unknown)])
            .map(|(version, counts)| (version.to_owned(), counts.each_ref().map(Counter::get)))
            .filter(|(_, counts)| *counts != [0; 2])
            .collect();
        calls.sort();
        calls
    }
}

/// All metrics of a server.
#[derive(Debug)]
pub struct Metrics {
    methods: Vec<MethodCounters>,
    pub client_versions: ClientVersions,
    pub peers: Mutex<BTreeMap<u64, Arc<PeerCounters>>>,
    pub cluster_versions: ClusterVersions,
    /// The metrics that have no labels.
    pub counts: Counts,
    /// To other members.
    pub appends_sent: Appends,
    /// From other members.
    pub appends_received: Appends,
    /// It is sampled twice a second.
    pub self_stats: Mutex<SelfStats>,
    /// Writes and syncs of the log's files.
    pub wal_times: Arc<DiskTimes>,
    /// Checkpoints of the store written durably, seconds.
    pub backend_commit_seconds: Histogram,
    /// By the number of the command's kind.
    pub apply_times: Vec<ApplyTimes>,
    /// The numbers of successful and of failed v2 key requests.
    pub v2_requests: [Counter; 2],
    /// The authorized ones among them, by method.
    pub v2_methods: V2Requests,
    /// The time of range requests until the response or its first chunk.
    pub range_times: ApplyTimes,
    /// Transactions that could write nothing, seconds until their answer.
    pub reading_txn_times: ApplyTimes,
    /// The counters of the scrub.
    pub scrub: ScrubCounters,
    /// Of repairing single records.
    pub repair: RepairCounters,
    pub stream_failures: [Counter; StreamFailure::ALL.len()],
    /// The number of requests for the metrics page.
    pub scrapes: Counter,
    /// Spans that were sent to the collector, and those that were lost.
    pub spans: SpanCounters,
    /// The latest write and sync of the log, microseconds.
    pub wal_latest_microseconds: Gauge,
    /// The times at which such writes were slow.
    pub slow_disk: SlowDisk,
    /// Promotions through this member that were refused.
    pub refused_promotions: RefusedPromotions,
    /// The dashboard's time series of the last hour.
    pub history: history::MetricsHistory,
    /// By page and check; both are names of this program.
    pub health_checks: Mutex<BTreeMap<(&'static str, &'static str), HealthCheck>>,
}

/// The results of one check of `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, Default)]
pub struct HealthCheck {
    pub successes: u64,
    pub failures: u64,
    /// The latest result.
    pub healthy: bool,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Everything at zero.
    pub fn new() -> Self {
        Self::with_detail(MetricsDetail::Basic)
    }

    /// Everything at zero, in as much detail as is asked for.
    pub fn with_detail(detail: MetricsDetail) -> Self {
        let seconds = || Histogram::exponential(0.001, 2.0, 14);
        let apply_seconds = || Histogram::exponential(0.0001, 2.0, 20);
        let apply_times = |_: usize| ApplyTimes { succeeded_seconds: apply_seconds(), failed_seconds: apply_seconds() };
        let method = |_: &Method| MethodCounters {
            started: Counter::default(),
            messages_received: Counter::default(),
            messages_sent: Counter::default(),
            handled: Default::default(),
            succeeded_seconds: seconds(),
            failed_seconds: seconds(),
            handling_seconds: match detail {
                MetricsDetail::Basic => None,
                MetricsDetail::Extensive => Some(Histogram::with_bounds(HANDLING_BOUNDS.to_vec())),
            },
        };
        Self {
            methods: Method::ALL.iter().map(method).collect(),
            client_versions: ClientVersions::default(),
            cluster_versions: ClusterVersions::default(),
            peers: Mutex::default(),
            counts: Counts::default(),
            appends_sent: Appends::default(),
            appends_received: Appends::default(),
            self_stats: Mutex::default(),
            wal_times: Arc::default(),
            backend_commit_seconds: seconds(),
            apply_times: (0..OperationCounts::KINDS).map(apply_times).collect(),
            v2_requests: Default::default(),
            v2_methods: V2Requests::default(),
            range_times: apply_times(0),
            reading_txn_times: ApplyTimes { succeeded_seconds: seconds(), failed_seconds: seconds() },
            scrub: ScrubCounters::default(),
            repair: RepairCounters::default(),
            stream_failures: Default::default(),
            refused_promotions: RefusedPromotions::default(),
            scrapes: Counter::default(),
            spans: SpanCounters::default(),
            wal_latest_microseconds: Gauge::default(),
            slow_disk: SlowDisk::default(),
            history: history::MetricsHistory::default(),
            health_checks: Mutex::default(),
        }
    }

    /// Writes the metrics that need nothing but their counters into the page.
    pub fn show(&self, out: &mut Exposition) {
        self.counts.show(out);
        self.scrub.show(out);
        self.repair.show(out);
        self.spans.show(out);
        self.wal_times.show(out);
        self.v2_methods.show(out);
    }

    pub fn method(&self, method: Method) -> &MethodCounters {
        &self.methods[method as usize]
    }

    /// An entry with these commands was applied. The store applies an entry as a whole, so each command counts with its
    /// share of the time.
    pub fn applied(&self, operations: &OperationCounts, took: Duration) {
        let seconds = took.as_secs_f64();
        self.counts.entry_seconds.observe(seconds);
        let share = seconds / f64::from(operations.total().max(1));
        for (kind, _, succeeded, failed) in operations.occurring() {
            let times = &self.apply_times[kind];
            for (histogram, count) in [(&times.succeeded_seconds, succeeded), (&times.failed_seconds, failed)] {
                if count > 0 {
                    histogram.observe_times(share, count.into());
                }
            }
        }
    }

    /// A stream of a client broke.
    pub fn stream_failed(&self, failure: StreamFailure) {
        self.stream_failures[failure as usize].increment();
    }

    /// Records the result of a health check.
    pub fn checked(&self, page: &'static str, check: &'static str, healthy: bool) {
        let mut checks = self.health_checks.lock();
        let results = checks.entry((page, check)).or_default();
        results.healthy = healthy;
        *if healthy { &mut results.successes } else { &mut results.failures } += 1;
    }

    /// Samples the leader and the rates of append messages for `/v2/stats/self`.
    pub fn sample_self_stats(&self, leader: u64) {
        self.self_stats.lock().sample(leader, &self.appends_sent, &self.appends_received);
    }

    /// The counters of a member; resolve once per connection.
    pub fn peer(&self, id: u64) -> Arc<PeerCounters> {
        self.peers.lock().entry(id).or_default().clone()
    }

    /// Forgets a member that was removed.
    pub fn forget_peer(&self, id: u64) {
        self.peers.lock().remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_versions_are_bounded() {
        let versions = ClientVersions::default();
        versions.count(Some("3.7"), true);
        for number in 0..100 {
            versions.count(Some(&number.to_string()), false);
        }
        let all = versions.all();
        assert_eq!(all.len(), CLIENT_VERSIONS_MAX + 1);
        assert_eq!(all.iter().map(|(_, counts)| counts[0]).sum::<u64>(), 100);
        assert!(all.contains(&("3.7".to_owned(), [0, 1])));
    }
}
