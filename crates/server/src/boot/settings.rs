//! Turns the server's [`Config`] into the settings of its parts, and logs it at the start.

use quorate_go_compat::duration_text;
use quorate_go_compat::secrets::HIDDEN;
use quorate_go_compat::urls::Address;
use quorate_member::peer::Token;
use quorate_member::{Limits, MemberConfig};
use quorate_net::memory::Budget;
use quorate_server_config::{Config, InitialClusterState};
use quorate_store::meta::quota::Quota;
use std::time::Duration;

/// Whoever lowers `--snapshot-catchup-entries` below this wants snapshots rather than a long log.
const CATCH_UP_ENTRIES_DEFAULT: u64 = 5_000;

pub(super) fn of_member(config: &Config, etcd_may_lead: bool) -> MemberConfig {
    // The shortest lease lasts one and a half election timeouts, rounded up to seconds, as in etcd.
    let lease_ttl_s_min = (3 * config.consensus.election_timeout_ms).div_ceil(2).div_ceil(1_000);
    let limits = Limits {
        request_bytes_max: config.limits.max_request_bytes,
        txn_operations_max: config.limits.max_txn_ops,
        lease_ttl_s_min: i64::try_from(lease_ttl_s_min).expect("bounded by the longest election timeout"),
        quota: Quota { bytes: config.limits.quota_bytes },
        sticky_nospace: config.integrity.sticky_nospace,
        compacts_early: config.operations.auto_compaction.is_some(),
        progress_interval: config.limits.progress_interval,
        slow_request: config.operations.warning_unary_request_duration,
        slow_apply: config.operations.warning_apply_duration,
    };

    MemberConfig {
        name: config.cluster.name.clone(),
        explicit_peer_urls: config.cluster.explicit_peer_urls.clone(),
        heartbeat_interval_ms: config.consensus.heartbeat_interval_ms,
        election_timeout_ms: config.consensus.election_timeout_ms,
        early_election: config.consensus.early_election,
        etcd_may_lead,
        leader_priority: config.consensus.leader_priority,
        snapshot_count: config.consensus.snapshot_count,
        keeps_log_for_voters: config.operations.snapshot_catchup_entries >= CATCH_UP_ENTRIES_DEFAULT,
        memory_bytes: quorate_daemon::memory_limit(),
        limits,
        initial_check: config.integrity.initial_check,
        digest_interval: config.integrity.digest_interval,
        scrub_bytes_per_second: config.integrity.scrub_bytes_per_second,
        compression: config.operations.compression,
        auto_compaction: config.operations.auto_compaction,
        downgrade_check: config.operations.downgrade_check,
    }
}

pub(super) fn of_requests(
    config: &Config,
    client_threads: usize,
    stopping: quorate_api_core::Stopping,
) -> quorate_api_core::Settings {
    quorate_api_core::Settings {
        election_timeout: Duration::from_millis(config.consensus.election_timeout_ms),
        strict_reconfig: config.cluster.strict_reconfig_check,
        learners_max: u32::try_from(config.cluster.max_learners).unwrap_or(u32::MAX),
        client_threads,
        stopping,
    }
}

pub(super) fn memory_budget(config: &Config) -> Budget {
    Budget::choose(config.clients.memory_bytes, quorate_daemon::memory_limit(), config.limits.max_request_bytes)
}

pub(super) fn log(config: &Config) {
    for note in &config.notes {
        if note.is_warning {
            tracing::warn!(subject = note.subject.as_str(), "{}", note.text);
        } else {
            tracing::info!(subject = note.subject.as_str(), "{}", note.text);
        }
    }

    let milliseconds = |count| duration_text(Duration::from_millis(count));
    let state = match config.cluster.initial_cluster_state {
        InitialClusterState::New => "new",
        InitialClusterState::Existing => "existing",
        InitialClusterState::Auto => "auto",
    };
    let is_auto = config.cluster.initial_cluster_state == InitialClusterState::Auto;
    let is_token_secret = Token::new(&config.cluster.initial_cluster_token).is_secret();
    let urls = |list: &[Address]| list.iter().map(Address::to_string).collect::<Vec<_>>().join(",");

    tracing::info!(
        "quorate-version" = quorate_net::version::QUORATE,
        "etcd-version" = quorate_net::version::reported(),
        name = config.cluster.name.as_str(),
        "data-dir" = config.directories.data.display().to_string(),
        "wal-dir" =
            config.directories.wal.as_deref().map(|directory| directory.display().to_string()).unwrap_or_default(),
        "member-initialized" = config.directories.data.join("member").is_dir(),
        "heartbeat-interval" = milliseconds(config.consensus.heartbeat_interval_ms),
        "election-timeout" = milliseconds(config.consensus.election_timeout_ms),
        "snapshot-count" = config.consensus.snapshot_count,
        "snapshot-catchup-entries" = config.operations.snapshot_catchup_entries,
        "max-request-bytes" = config.limits.max_request_bytes as u64,
        "max-txn-ops" = config.limits.max_txn_ops as u64,
        "max-concurrent-streams" = config.clients.connection.concurrent_streams_max,
        "quota-backend-bytes" = config.limits.quota_bytes,
        "initial-advertise-peer-urls" = config.cluster.initial_advertise_peer_urls.join(","),
        "listen-peer-urls" = urls(&config.peers.listen_urls),
        "advertise-client-urls" = config.clients.advertise_urls.join(","),
        "listen-client-urls" = urls(&config.clients.listen_urls),
        "listen-client-http-urls" = urls(&config.clients.listen_http_urls),
        "initial-cluster" = config.cluster.initial_cluster_text(),
        "initial-cluster-state" = state,
        "initial-cluster-token" = if is_token_secret { HIDDEN } else { &config.cluster.initial_cluster_token },
        "v2-deprecation" = "write-only",
        "force-new-cluster" = config.cluster.force_new_cluster,
        "max-learners" = config.cluster.max_learners as u64,
        "unsafe-no-fsync" = config.unsafe_no_fsync,
        "starting an etcd server"
    );

    if is_auto && !is_token_secret && !config.peers.tls.client_cert_auth && config.peers.tls.trusted_ca_file.is_none() {
        tracing::warn!(
            "any program that reaches the peer port can join this cluster: set a secret --initial-cluster-token, or peer TLS"
        );
    }
    if config.unsafe_no_fsync {
        tracing::warn!("fsync is disabled (--unsafe-no-fsync): a crash of the machine loses acknowledged writes");
    }
}
