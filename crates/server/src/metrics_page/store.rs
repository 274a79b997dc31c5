//! Metrics of the store.

use crate::state::ServerState;
use quorate_api_v3::maintenance::shown_size;
use quorate_proto::etcdserverpb::AlarmType;
use quorate_store::reader::{StoreReader, StoreStats};
use quorate_telemetry::metrics::exposition::{Exposition, label};
use ring::digest::{SHA256, digest};

pub(super) fn store(out: &mut Exposition, server: &ServerState) {
    let stats = server.handle.reader().stats();
    let hub = server.handle.reader().watch_hub();
    let v2 = server.handle.reader().v2().stats();
    out.gauge("etcd_server_quota_backend_bytes", "Current backend storage quota size in bytes.")
        .show(server.handle.limits().quota.reported_bytes());
    out.counter("etcd_mvcc_put_total", "Total number of puts seen by this member.").show(stats.puts);
    out.counter("etcd_mvcc_delete_total", "Total number of deletes seen by this member.").show(stats.deletes);
    out.counter("etcd_mvcc_txn_total", "Total number of txns seen by this member.").show(stats.txns);
    out.counter("etcd_mvcc_range_total", "Total number of ranges seen by this member.").show(stats.ranges);
    out.counter("etcd_debugging_lease_granted_total", "The total number of granted leases.").show(stats.leases_granted);
    out.gauge("quorate_cluster_feature_level", "The feature level that all members understand.")
        .show(u64::from(server.handle.reader().cluster().feature_level().0));
    out.counter("etcd_debugging_lease_revoked_total", "The total number of revoked leases.").show(stats.leases_revoked);
    out.counter("etcd_debugging_server_lease_expired_total", "The total number of expired leases.")
        .show(stats.leases_expired);
    out.counter("etcd_debugging_store_expires_total", "Total number of expired keys of the v2 API.")
        .show(v2.expire_count);
    out.counter("etcd_debugging_store_watch_requests_total", "Total number of incoming watch requests of the v2 API.")
        .show(v2.watch_requests);
    // As in etcd, a series appears with its first count.
    let by_action = |actions: &[(&str, u64)]| -> Vec<(String, u64)> {
        let seen = actions.iter().filter(|&&(_, count)| count > 0);
        seen.map(|&(action, count)| (label("action", action), count)).collect()
    };
    let gets = v2.gets_success + v2.gets_fail;
    out.counter(
        "etcd_debugging_store_reads_total",
        "Total number of reads of the v2 API, whether or not they found something, local to this member.",
    )
    .show_each(by_action(&[("get", gets.saturating_sub(v2.recursive_gets)), ("getRecursive", v2.recursive_gets)]));
    out.counter(
        "etcd_debugging_store_writes_total",
        "Total number of writes of the v2 API, whether or not they changed something, seen by this member.",
    )
    .show_each(by_action(&[
        ("compareAndDelete", v2.compare_and_delete_success + v2.compare_and_delete_fail),
        ("compareAndSwap", v2.compare_and_swap_success + v2.compare_and_swap_fail),
        ("create", v2.create_success + v2.create_fail),
        ("delete", v2.delete_success + v2.delete_fail),
        ("set", v2.sets_success + v2.sets_fail),
        ("update", v2.update_success + v2.update_fail),
    ]));
    out.gauge("etcd_debugging_mvcc_current_revision", "The current revision of store.").show(stats.revision);
    out.gauge("etcd_debugging_mvcc_compact_revision", "The revision of the last compaction in store.")
        .show(stats.compact_revision);
    out.gauge("etcd_debugging_mvcc_keys_total", "Total number of keys.").show(stats.keys);
    out.gauge(
        "etcd_mvcc_db_total_size_in_bytes",
        "Total size of the underlying database physically allocated in bytes.",
    )
    .show(shown_size(stats.disk_bytes));
    out.gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Total size of the underlying database logically in use in bytes.",
    )
    .show(shown_size(stats.live_bytes));
    out.gauge("quorate_store_history_bytes", "The part of the live data that a compaction can free.")
        .show(server.handle.reader().space().parts().history_bytes);
    out.gauge("quorate_store_file_bytes", "Size of the store on disk after compression.").show(stats.file_bytes);
    out.gauge("quorate_store_compression_pending_segments", "Segments that compression has yet to look at.")
        .show(stats.pending_compressions);
    out.gauge("etcd_debugging_store_watchers", "Count of currently active watchers of the v2 API.").show(v2.watchers);
    out.gauge("etcd_debugging_mvcc_watch_stream_total", "Total number of watch streams.").show(hub.streams());
    out.gauge("etcd_debugging_mvcc_watcher_total", "Total number of watchers.").show(hub.watchers());
    out.gauge("etcd_debugging_mvcc_slow_watcher_total", "Total number of unsynced slow watchers.")
        .show(hub.slow_watchers());
    out.gauge("etcd_debugging_mvcc_pending_events_total", "Total number of pending events to be sent.")
        .show(hub.pending_events());
    out.gauge("etcd_debugging_mvcc_total_put_size_in_bytes", "The total size of put kv pairs seen by this member.")
        .show(stats.put_bytes);
    out.gauge("quorate_leases", "Leases that exist.").show(stats.leases);
    out.gauge("quorate_state_digest", "Digest of the applied state, equal on all members at one applied index.")
        .show(shown_digest(server.handle.reader(), stats.digest));
    let reader = server.handle.reader();
    let backup = reader.backup();
    let mark = backup.running().map(|(_, mark)| mark);
    let health = server.handle.backup_health(&backup);
    out.gauge("quorate_backup_running", "1 while the cluster is backed up continuously.")
        .show(u64::from(mark.is_some()));
    out.gauge("quorate_backup_waiting_seconds", "Age of the oldest change that may not be backed up yet.")
        .show(health.waiting_s.unsigned_abs());
    out.gauge("quorate_backup_problem", "1 while the newest changes cannot be restored from the backup.")
        .show(u64::from(health.problem.is_some()));
    out.gauge("quorate_backup_warnings", "Failures of the backup that put no new change at risk, and recent losses.")
        .show(health.warnings.len() as u64);
    out.gauge("quorate_quarantined", "1 while this member serves nobody because its data is not to be trusted.")
        .show(u64::from(reader.health().is_quarantined()));
    out.gauge("quorate_quota_warning", "1 while live data is beyond 80 percent of the quota.")
        .show(u64::from(server.handle.limits().quota.should_warn(stats.live_bytes)));
    out.gauge("quorate_quota_occupied_bytes", "Live data, without the history if that gives way to writes.")
        .show(server.handle.occupied_bytes());
    let alarms = server.handle.reader().health().alarms().into_iter().map(|alarm| {
        let name = AlarmType::try_from(alarm.alarm).map_or("NONE", |kind| kind.as_str_name());
        ([label("alarm_type", name), label("server_id", format!("{:x}", alarm.member_id))].join(","), 1u64)
    });
    out.gauge(
        "etcd_debugging_server_alarms",
        "Alarms for every member in cluster. 1 for 'server_id' label with current ID. 2 for 'alarm_type' label with type of this alarm",
    )
    .show_each(alarms);
    out.gauge(
        "quorate_compaction_pending",
        "1 while the space of a compaction is still being won back in the background.",
    )
    .show(u64::from(reader.pruned_revision() < reader.compact_revision()));
    out.counter("etcd_debugging_mvcc_db_compaction_keys_total", "Total number of db keys compacted.")
        .show(stats.versions_compacted);
    retired_names(out, &stats);
}

/// Adds the names under which etcd 3.4 has the store's figures. Alerts that use a missing name never fire.
fn retired_names(out: &mut Exposition, stats: &StoreStats) {
    const HELP: &str = "The same as the metric without `debugging` in its name.";
    out.gauge("etcd_debugging_mvcc_db_total_size_in_bytes", HELP).show(shown_size(stats.disk_bytes));
    out.counter("etcd_debugging_mvcc_put_total", HELP).show(stats.puts);
    out.counter("etcd_debugging_mvcc_delete_total", HELP).show(stats.deletes);
    out.counter("etcd_debugging_mvcc_txn_total", HELP).show(stats.txns);
    out.counter("etcd_debugging_mvcc_range_total", HELP).show(stats.ranges);
}

/// The digest as a caller without a user may see it. Two plain digests in a row give away the checksum of the value in between.
fn shown_digest(reader: &StoreReader, plain: u64) -> u64 {
    if !reader.access().auth_enabled() {
        return plain;
    }
    let hashed = digest(&SHA256, &plain.to_be_bytes());
    u64::from_be_bytes(*hashed.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}
