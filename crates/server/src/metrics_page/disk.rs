//! Metrics of disk latency.

use crate::state::ServerState;
use quorate_telemetry::metrics::exposition::Exposition;

pub(super) fn disk(out: &mut Exposition, server: &ServerState) {
    let commits = &server.metrics.backend_commit_seconds;
    out.histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "The latency distributions of commit called by backend.",
    )
    .show(commits);
    out.histogram(
        "etcd_debugging_disk_backend_commit_write_duration_seconds",
        "The latency distributions of commit.write called by bboltdb backend. Here: the same as the commit.",
    )
    .show(commits);
    out.histogram(
        "etcd_debugging_snap_save_total_duration_seconds",
        "The total latency distributions of save called by snapshot. Here: the same as the commit.",
    )
    .show(commits);
}
