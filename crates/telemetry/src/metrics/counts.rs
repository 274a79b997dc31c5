//! Metrics that have one name and no label: each is defined here, once, with its name and help on the page.

use super::exposition::Exposition;
use super::{Counter, Gauge, Histogram};

impl Counter {
    fn show(&self, name: &str, help: &str, out: &mut Exposition) {
        out.counter(name, help).show(self.get());
    }
}

impl Gauge {
    fn show(&self, name: &str, help: &str, out: &mut Exposition) {
        out.gauge(name, help).show(self.get());
    }
}

impl Histogram {
    fn show(&self, name: &str, help: &str, out: &mut Exposition) {
        out.histogram(name, help).show(self);
    }
}

/// Defines a group: `field: kind, name, help;`. A histogram names its first bound and how many there are; each is twice the one before.
macro_rules! counted {
    ($(#[$about:meta])* $group:ident { $($field:ident: $kind:ident $(($start:literal, $count:literal))?, $name:literal, $help:literal;)* }) => {
        $(#[$about])*
        #[derive(Debug)]
        pub struct $group {
            $(#[doc = $help] pub $field: $kind,)*
        }

        impl Default for $group {
            fn default() -> Self {
                Self { $($field: counted!(@new $kind $($start, $count)?),)* }
            }
        }

        impl $group {
            /// Writes all metrics of this group into the page.
            pub fn show(&self, out: &mut Exposition) {
                $(self.$field.show($name, $help, out);)*
            }
        }
    };
    (@new Histogram $start:literal, $count:literal) => { Histogram::exponential($start, 2.0, $count) };
    (@new $kind:ident) => { $kind::default() };
}

counted! {
    /// The member's metrics that have no labels.
    Counts {
        client_connections: Gauge, "quorate_client_connections",
            "Client connections that are open.";
        calls_limited: Counter, "quorate_limited_calls_total",
            "Calls that a limit on requests has delayed, or that a block has refused.";
        early_compactions: Counter, "quorate_early_compactions_total",
            "Compactions that this member began before the retention had passed, because the history was filling the quota.";
        flood_writes: Counter, "quorate_flood_writes_total",
            "Writes that had to wait for their turn, because many others were in progress.";
        audit_lines_dropped: Counter, "quorate_audit_dropped_lines_total",
            "Lines that are missing from the audit log, because its file did not take them.";
        audit_failing: Gauge, "quorate_audit_failing",
            "1 while the audit log's file fails or falls behind.";
        dns_queries: Counter, "quorate_dns_queries_total",
            "DNS messages that have arrived, malformed ones included.";
        dns_keys: Gauge, "quorate_dns_keys",
            "Keys that are published in DNS.";
        dns_zone_full: Gauge, "quorate_dns_zone_full",
            "1 while the DNS zone lacks keys because of its memory limit.";
        dns_keys_skipped: Counter, "quorate_dns_skipped_keys_total",
            "Times that a key below the DNS prefix could not be published. The log has the reason.";
        leases_renewed: Counter, "etcd_debugging_lease_renewed_total",
            "The number of renewed leases seen by the leader.";
        disk_free_bytes: Gauge, "quorate_disk_free_bytes",
            "Space on the disk of the data directory that the member may use, or -1 if it reports no size; looked at every ten seconds.";
        client_received_bytes: Counter, "etcd_network_client_grpc_received_bytes_total",
            "The total number of bytes received from grpc clients.";
        client_sent_bytes: Counter, "etcd_network_client_grpc_sent_bytes_total",
            "The total number of bytes sent to grpc clients.";
        compaction_last_seconds: Gauge, "etcd_debugging_mvcc_db_compaction_last",
            "The unix time of the last db compaction. Resets to 0 on start.";
        compaction_milliseconds: Histogram(100.0, 14), "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
            "Bucketed histogram of db compaction total duration.";
        compaction_pause_milliseconds: Histogram(1.0, 13), "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
            "Bucketed histogram of db compaction pause duration.";
        defragment_seconds: Histogram(0.1, 13), "etcd_disk_backend_defrag_duration_seconds",
            "The latency distribution of backend defragmentation.";
        entry_seconds: Histogram(0.0001, 20), "quorate_apply_entry_duration_seconds",
            "Times of applying one committed entry, which holds many commands. While it is applied, everything behind it waits.";
        events_sent: Counter, "etcd_debugging_mvcc_events_total",
            "Total number of events sent by this member.";
        hash_revision_seconds: Histogram(0.01, 15), "etcd_mvcc_hash_rev_duration_seconds",
            "The latency distribution of storage hash by revision operation.";
        hash_seconds: Histogram(0.01, 15), "etcd_mvcc_hash_duration_seconds",
            "The latency distribution of storage hash operation.";
        health_failures: Counter, "etcd_server_health_failures",
            "The total number of failed health checks";
        health_successes: Counter, "etcd_server_health_success",
            "The total number of successful health checks";
        heartbeat_send_failures: Counter, "etcd_server_heartbeat_send_failures_total",
            "The total number of leader heartbeat send failures (likely overloaded from slow disk).";
        learner_promotions: Counter, "etcd_server_learner_promote_successes",
            "The total number of successful learner promotions while this member is leader.";
        lease_ttl_seconds: Histogram(1.0, 24), "etcd_debugging_lease_ttl_total",
            "Bucketed histogram of lease TTLs.";
        proposals_failed: Counter, "etcd_server_proposals_failed_total",
            "The total number of failed proposals seen.";
        read_indexes_failed: Counter, "etcd_server_read_indexes_failed_total",
            "The total number of failed read indexes seen.";
        repairs_begun: Counter, "quorate_repairs_begun_total",
            "How often this member's data turned out not to be trusted.";
        repairs_done: Counter, "quorate_repairs_done_total",
            "How often this member's data was replaced by another member's.";
        slow_applies: Counter, "etcd_server_slow_apply_total",
            "The total number of slow apply requests (likely overloaded from slow disk).";
        slow_read_indexes: Counter, "etcd_server_slow_read_indexes_total",
            "The total number of pending read indexes not in sync with leader's or timed out read index requests.";
        slow_requests: Counter, "quorate_slow_requests_total",
            "Unary requests that took longer than --warning-unary-request-duration; each has a line `request stats` in the log.";
        snapshot_saved_seconds: Histogram(0.1, 10), "etcd_snap_db_save_total_duration_seconds",
            "The total latency distributions of v3 snapshot save.";
        snapshot_seconds: Histogram(0.01, 17), "etcd_disk_backend_snapshot_duration_seconds",
            "The latency distribution of backend snapshots.";
        snapshot_synced_seconds: Histogram(0.001, 14), "etcd_snap_db_fsync_duration_seconds",
            "The latency distributions of fsyncing .snap.db file. Here: of making a snapshot that arrived durable.";
        snapshots_installing: Gauge, "etcd_server_snapshot_apply_in_progress_total",
            "1 if the server is applying the incoming snapshot. 0 if none.";
        wal_write_bytes: Gauge, "etcd_disk_wal_write_bytes_total", "Total number of bytes written in WAL.";
        watch_control_seconds: Histogram(0.001, 14), "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
            "The total duration in seconds of running through the send loop control stream response.";
        watch_progress_seconds: Histogram(0.001, 14), "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
            "The total duration in seconds of running through the progress loop control stream response.";
        watch_send_event_seconds: Histogram(0.001, 14), "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
            "The average duration in seconds of running through the send loop watch stream response, per event.";
        watch_send_seconds: Histogram(0.001, 14), "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
            "The total duration in seconds of running through the send loop watch stream response all events.";
    }
}

counted! {
    /// The counters of the scrub.
    ScrubCounters {
        broken: Counter, "quorate_scrub_broken_total",
            "Passes that ended at a corrupt record.";
        bytes: Counter, "quorate_scrub_bytes_total",
            "Bytes of stored records that the background read and found whole.";
        passes: Counter, "quorate_scrub_passes_total",
            "Passes over all stored records that found nothing.";
    }
}

counted! {
    /// The counters of the data that other members sent to repair this member or to bring it up to date.
    RepairCounters {
        bytes: Counter, "quorate_repair_record_bytes_total",
            "Bytes of records that other members sent for that.";
        records: Counter, "quorate_repair_records_total",
            "Corrupt records that were repaired from other members, one by one.";
        reused_bytes: Counter, "quorate_repair_reused_bytes_total",
            "Bytes of records of such stores that this member had already, and that were not sent.";
        snapshot_bytes: Counter, "quorate_repair_snapshot_bytes_total",
            "Bytes of whole stores that other members sent, for a repair or to bring this member up to date.";
    }
}

counted! {
    /// The counters of exported and dropped spans.
    SpanCounters {
        dropped: Counter, "quorate_trace_spans_dropped_total",
            "Spans lost because their queue was full or the collector did not take them.";
        sent: Counter, "quorate_trace_spans_sent_total",
            "Spans that the collector of --distributed-tracing-address took.";
    }
}

counted! {
    /// The latencies of writes and syncs of the write-ahead log.
    DiskTimes {
        sync_seconds: Histogram(0.001, 14), "etcd_disk_wal_fsync_duration_seconds",
            "The latency distributions of fsync called by WAL.";
        write_seconds: Histogram(0.001, 14), "etcd_disk_wal_write_duration_seconds",
            "The latency distributions of write called by WAL.";
    }
}
