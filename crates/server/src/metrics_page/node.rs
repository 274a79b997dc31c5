//! Metrics of consensus, and of this member's role and version.

use super::by_success;
use crate::state::ServerState;
use quorate_net::version;
use quorate_net::version::major_minor;
use quorate_store::apply::operation_counts::OperationCounts;
use quorate_telemetry::metrics::exposition::{Exposition, label};

pub(super) fn node(out: &mut Exposition, server: &ServerState) {
    let applied_index = server.handle.reader().applied_index();
    let status = server.handle.status();
    let metrics = &server.metrics;
    let own_id = server.handle.identity().member_id;
    out.gauge("etcd_server_has_leader", "Whether or not a leader exists. 1 is existence, 0 is not.")
        .show(u64::from(status.leader != 0));
    out.gauge("etcd_server_is_leader", "Whether or not this member is a leader. 1 if is, 0 otherwise.")
        .show(u64::from(status.leader == own_id));
    out.gauge("etcd_server_is_learner", "Whether or not this member is a learner. 1 if is, 0 otherwise.")
        .show(u64::from(status.is_learner));
    out.gauge("quorate_is_replica", "Whether this member is a replica.").show(u64::from(status.is_replica));
    if let Some(lag) = server.lag.now() {
        out.gauge(
            "quorate_replica_lag_seconds",
            "How long this replica takes, or has waited, to have what the quorum had.",
        )
        .show(lag.as_secs_f64());
    }
    out.gauge("quorate_leader_priority", "The value of --quorate-leader-priority.").show(server.leader_priority);
    out.gauge(
        "quorate_history_replaced",
        "Whether a recovery has replaced this member's cluster, so that it serves nobody.",
    )
    .show(u64::from(status.is_superseded));
    out.gauge("etcd_server_proposals_committed_total", "The total number of consensus proposals committed.")
        .show(server.handle.commit_index());
    out.gauge("etcd_server_proposals_applied_total", "The total number of consensus proposals applied.")
        .show(applied_index);
    out.gauge("quorate_raft_term", "The current term.").show(status.term);
    out.gauge("quorate_raft_last_index", "The last index in the log.").show(status.last_index);
    out.gauge("etcd_server_proposals_pending", "The current number of pending proposals to commit.")
        .show(server.handle.proposals_pending());
    out.counter("etcd_server_leader_changes_seen_total", "The number of leader changes seen.")
        .show(status.leader_changes);
    out.counter(
        "etcd_server_learner_promote_failures",
        "The total number of failed learner promotions (likely learner not ready). Here: of those asked of this member.",
    )
    .show_each(metrics.refused_promotions.occurring().map(|(reason, count)| (label("Reason", reason), count)));
    apply(out, server, applied_index);
    out.gauge("etcd_server_id", "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.")
        .show_each([(label("server_id", format!("{own_id:x}")), 1u64)]);
    out.gauge("etcd_server_version", "Which version is running. 1 for 'server_version' label with current version.")
        .show_each([(label("server_version", version::reported()), 1u64)]);
    out.gauge("etcd_server_go_version", "Which Go version server is running with. This server is not a Go program.")
        .show_each([(label("server_go_version", "none"), 1u64)]);
    out.gauge("etcd_server_feature_enabled", "Whether or not a feature is enabled. 1 is enabled, 0 is not.").show_each(
        server.features.all().map(|(gate, enabled)| {
            ([label("name", gate.name), label("stage", gate.stage.name())].join(","), u64::from(enabled))
        }),
    );
    out.gauge("quorate_build_info", "Which version of Quorate is running.")
        .show_each([(label("version", version::QUORATE), 1u64)]);
    let timeline = server.handle.reader().cluster().timeline().id;
    if timeline != 0 {
        out.gauge(
            "quorate_timeline_info",
            "The random ID of the cluster's timeline, which tells clusters with equal flags apart.",
        )
        .show_each([(label("timeline", format!("{timeline:016x}")), 1u64)]);
    }
    let cluster_version = server.handle.reader().cluster().version();
    if !cluster_version.is_empty() {
        let seen = metrics.cluster_versions.record(&major_minor(&cluster_version));
        out.gauge(
            "etcd_cluster_version",
            "Which version is running. 1 for 'cluster_version' label with current cluster version",
        )
        .show_each(
            seen.iter().map(|(version, is_current)| (label("cluster_version", version), u64::from(*is_current))),
        );
    }
}

fn apply(out: &mut Exposition, server: &ServerState, applied_index: u64) {
    let metrics = &server.metrics;
    let parts = metrics.apply_times.iter().enumerate().flat_map(|(kind, times)| {
        let op = label("op", OperationCounts::name(kind));
        let labels = move |success| [op.clone(), label("success", success), label("version", "v3")].join(",");
        by_success(&times.failed_seconds, &times.succeeded_seconds, labels)
    });
    out.histogram(
        "etcd_server_apply_duration_seconds",
        "The latency distributions of v2 apply called by backend. Here: each command's share of its entry's time.",
    )
    .show_each(parts);
    out.gauge(
        "quorate_apply_lag_entries",
        "Committed entries that this member has not applied yet; what grows here is what callers wait for.",
    )
    .show(server.handle.commit_index().saturating_sub(applied_index));
}
