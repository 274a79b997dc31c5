//! How long the disk takes.

use crate::api::ClientSurface;
use quorate_member::metrics::exposition::Exposition;

pub(super) fn disk(out: &mut Exposition, surface: &ClientSurface) {
    let metrics = &surface.metrics;
    for (name, help, histogram) in [
        (
            "etcd_disk_backend_commit_duration_seconds",
            "The latency distributions of commit called by backend.",
            &metrics.backend_commit_seconds,
        ),
        (
            "etcd_debugging_disk_backend_commit_write_duration_seconds",
            "The latency distributions of commit.write called by bboltdb backend. Here: the same as the commit.",
            &metrics.backend_commit_seconds,
        ),
        (
            "etcd_debugging_snap_save_total_duration_seconds",
            "The total latency distributions of save called by snapshot. Here: the same as the commit.",
            &metrics.backend_commit_seconds,
        ),
    ] {
        out.histogram(name, help, [(String::new(), histogram)]);
    }
}
