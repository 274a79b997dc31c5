//! Assembles `/metrics` from the counters and from the state of the store, the node and the process.

mod calls;
mod disk;
mod network;
mod node;
mod prefix_quotas;
mod process;
mod store;

use crate::state::ServerState;
use quorate_telemetry::metrics::Histogram;
use quorate_telemetry::metrics::exposition::Exposition;

/// The text of `/metrics`.
pub(crate) fn page(server: &ServerState, is_client_port: bool) -> String {
    let mut out = Exposition::default();
    server.metrics.show(&mut out);
    calls::grpc(&mut out, server);
    store::store(&mut out, server);
    prefix_quotas::prefix_quotas(&mut out, server, is_client_port);
    node::node(&mut out, server);
    disk::disk(&mut out, server);
    network::network(&mut out, server);
    process::process(&mut out, server);
    without_counterpart(&mut out);
    server.metrics.scrapes.increment();
    out.finish()
}

/// The times of failed and of successful requests, each under its `labels`. A series appears with its first value.
fn by_success<'a>(
    failed: &'a Histogram,
    succeeded: &'a Histogram,
    labels: impl Fn(bool) -> String,
) -> impl Iterator<Item = (String, &'a Histogram)> {
    [(labels(false), failed), (labels(true), succeeded)].into_iter().filter(|(_, times)| times.count() > 0)
}

/// Adds etcd's metrics for mechanisms that Quorate does not have or never runs. They are zero, so that dashboards and alerting
/// rules still find them.
fn without_counterpart(out: &mut Exposition) {
    const HELP: &str = "Of no meaning here; always zero.";
    out.counter("etcd_grpc_proxy_events_coalescing_total", HELP).show(0u64);
    for name in [
        "etcd_disk_defrag_inflight",
        "etcd_grpc_proxy_cache_hits_total",
        "etcd_grpc_proxy_cache_keys_total",
        "etcd_grpc_proxy_cache_misses_total",
        "etcd_grpc_proxy_watchers_coalescing_total",
    ] {
        out.gauge(name, HELP).show(0u64);
    }
    for (name, start, count) in [
        ("etcd_debugging_disk_backend_commit_rebalance_duration_seconds", 0.001, 14),
        ("etcd_debugging_disk_backend_commit_spill_duration_seconds", 0.001, 14),
        ("etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds", 0.5, 14),
        ("etcd_debugging_snap_save_marshalling_duration_seconds", 0.001, 14),
        ("etcd_snap_fsync_duration_seconds", 0.001, 14),
    ] {
        out.histogram(name, HELP).show(&Histogram::exponential(start, 2.0, count));
    }
}
