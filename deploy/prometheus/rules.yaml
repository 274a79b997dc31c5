# Prometheus alerting rules for Quorate. To test them, run: promtool test rules rules_test.yaml
#
# `critical` means that requests fail or soon will, so page someone. `warning` means that someone should look on the same day.
# Each job whose name begins with `quorate` is one cluster, with its replicas.
#
# Rules on the state of the cluster exclude replicas, because a replica that is cut off has no leader and reports stale values.

groups:
  - name: quorate availability
    rules:
      - alert: QuorateNotScraped
        expr: 'absent(up{job=~"quorate.*"})'
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus is not scraping any Quorate member
          description: >-
            No other Quorate alert can fire. Check that the job's name begins with `quorate` and that the job has
            targets.

      - alert: QuorateQuorumLost
        # A superseded member counts as down. A replica that is down cannot say that it has no vote, so
        # the last line is needed: while any member has a leader, there is a quorum.
        expr: >-
          avg by (job) (
          (0 * (quorate_history_replaced{job=~"quorate.*"} == 1) or on (job, instance) up{job=~"quorate.*"})
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1) <= 0.5
          unless on (job) etcd_server_has_leader{job=~"quorate.*"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.job }}: quorum is lost, because at least half of the voters are unavailable'
          description: >-
            The cluster cannot accept writes. Start the members that are down. If a majority is permanently lost, run
            `quorate recover`, and add --drill if this cluster is a copy (docs/disaster-recovery.md).

      - alert: QuorateNoLeader
        expr: >-
          etcd_server_has_leader{job=~"quorate.*"} == 0
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1
          unless on (job, instance) quorate_history_replaced{job=~"quorate.*"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} has no leader'
          description: >-
            The member cannot serve writes or linearizable reads. Check that it can reach the peer ports of the other
            members (`etcd_network_active_peers`), and look for `lost leader` in its log.

      - alert: QuorateMemberDown
        expr: 'up{job=~"quorate.*"} == 0'
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} is down'
          description: >-
            The cluster continues without this member. Unless the member is a replica, the cluster tolerates one failure
            fewer. Read the last lines of its log, and restart it. If its machine or data is lost, run `quorate ctl
            member replace`.

      - alert: QuorateReplicaLags
        expr: 'quorate_replica_lag_seconds{job=~"quorate.*"} > 10'
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'The replica {{ $labels.instance }} lags by {{ $value | humanizeDuration }}'
          description: >-
            Its watches and serializable reads are stale, and a recovery from it would lose the newest writes. If its
            `etcd_server_has_leader` is 0, check that it can reach the peer ports of the voters. Otherwise, check its
            disk and the bandwidth between it and the leader.

      - alert: QuorateHistoryReplaced
        expr: 'quorate_history_replaced{job=~"quorate.*"} == 1'
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }} is superseded and serves no clients, because a recovery replaced its timeline
          description: >-
            The member keeps its data, which may contain writes that the recovered cluster lacks. Point its clients at
            the recovered cluster. To make the member join that cluster, run `quorate recover` again. If the recovery
            was a mistake, such as a copy that was made without --drill, run `quorate recover --undo`
            (docs/disaster-recovery.md).

      - alert: QuorateMemberMissing
        expr: >-
          max by (job) (count by (job, instance) (etcd_network_known_peers{job=~"quorate.*"}))
          > count by (job) (up{job=~"quorate.*"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}: Prometheus is not scraping all {{ $value }} members'
          description: >-
            A member has no scrape target, so no other alert can report on it. For example, a Pending pod has no
            address. Compare `quorate ctl member list` with the targets.

      - alert: QuorateFrequentElections
        # The first restart of each member explains one change, so that a rolling restart does not count.
        expr: >-
          increase(etcd_server_leader_changes_seen_total{job=~"quorate.*"}[15m])
          >= on (job) group_left ()
          4 + sum by (job) (
          changes(process_start_time_seconds{job=~"quorate.*"}[15m]) > bool 0
          or 0 * etcd_server_leader_changes_seen_total{job=~"quorate.*"})
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} saw {{ $value | printf "%.0f" }} leader changes in 15 minutes'
          description: >-
            Each leader election briefly pauses writes. Compare `etcd_network_peer_round_trip_time_seconds` with
            `--heartbeat-interval`, and check whether the leader has a slow disk or too little CPU
            (`etcd_server_heartbeat_send_failures_total`).

      - alert: QuorateProposalsFail
        expr: 'rate(etcd_server_proposals_failed_total{job=~"quorate.*"}[15m]) > 5'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}: {{ $value | printf "%.0f" }} proposals fail per second'
          description: >-
            Writes fail or time out. Check `etcd_server_proposals_pending`, and the leader's disk and network.

      - alert: QuorateSnapshotSendFails
        expr: 'increase(etcd_network_snapshot_send_failures{job=~"quorate.*"}[15m]) > 0'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot send a snapshot to member {{ $labels.To }}'
          description: >-
            That member is behind and cannot catch up. Look for `failed to send database snapshot` in the sender's log,
            and check the receiver's free disk space.

  - name: quorate disk and data
    rules:
      - alert: QuorateSlowDisk
        expr: >-
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~"quorate.*"}[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}: the 99th percentile of WAL fsync latency is {{ $value | humanizeDuration }}'
          description: >-
            Every write waits for the disk. Look for other programs that write to the disk, and for `slow fdatasync` in
            the member's log. Move the data directory to a faster disk, or move only the write-ahead log (WAL) with
            `--wal-dir`.

      - alert: QuorateApplyLag
        expr: 'quorate_apply_lag_entries{job=~"quorate.*"} > 100'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has {{ $value }} committed entries that it has not applied'
          description: >-
            Its clients wait or read stale data. Look for `apply request took too long` in its log, and check
            `quorate_apply_entry_duration_seconds`. Large transactions and ranges are the usual cause.

      - alert: QuorateQuotaWarning
        expr: >-
          quorate_quota_warning{job=~"quorate.*"} == 1
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}: live data exceeds 80 % of the storage quota'
          description: >-
            Use the dashboard at `/dashboard` on a member to find the keys that are growing. Delete the keys that you do
            not need, or raise `--quota-backend-bytes` on all members. With `--auto-compaction-retention`, the oldest
            history gives way to writes. Without it, compact now.

      # While authentication is on, the client port has only the metric that names no prefix.
      - alert: QuoratePrefixQuotaWarning
        expr: >-
          max by (job, prefix, kind) ((quorate_prefix_quota_used{job=~"quorate.*"}
          > 0.8 * quorate_prefix_quota_limit{job=~"quorate.*"})
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1)
          or on (job) max by (job) (quorate_prefix_quota_warning{job=~"quorate.*"}
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}: {{ or $labels.prefix "a prefix" }} exceeds 80 % of its quota'
          description: >-
            Run `quorate ctl limit list` to see the use of each quota. Delete keys below the prefix, or raise its quota with
            `quorate ctl limit set`.

      - alert: QuorateHistoryShortened
        expr: sum by (job) (increase(quorate_early_compactions_total{job=~"quorate.*"}[1h])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}: the history was compacted before its retention had passed'
          description: >-
            Writes go on. Run `quorate ctl du` to find the keys that fill the history, raise `--quota-backend-bytes` on all
            members, or lower `--auto-compaction-retention`.

      - alert: QuorateBackupUnsafe
        expr: >-
          max by (job) (quorate_backup_problem{job=~"quorate.*"}
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1) == 1
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.job }}: the newest changes cannot be restored from the backup'
          description: >-
            Run `quorate ctl backup status` to see the cause and the next step.

      - alert: QuorateBackupWarning
        expr: >-
          max by (job) (quorate_backup_warnings{job=~"quorate.*"}
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}: the backup has lost older restore points, or a part of it is failing'
          description: >-
            Run `quorate ctl backup status` to see the warnings. New changes are still backed up.

      - alert: QuorateBackupLate
        expr: >-
          max by (job) (quorate_backup_waiting_seconds{job=~"quorate.*"}
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1) > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}: the continuous backup lags by {{ $value | humanizeDuration }}'
          description: >-
            Run `quorate ctl backup status` to see the cause. The members keep their log and upload it later. If they
            run out of space for it first, the backup will have a gap.

      - alert: QuorateBackupStopped
        expr: >-
          max by (job) (quorate_backup_running{job=~"quorate.*"}
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1) == 0
          and max by (job) (max_over_time(quorate_backup_running{job=~"quorate.*"}[1d])) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}: the continuous backup has stopped'
          description: >-
            New changes are not backed up. If nobody ran `quorate ctl backup stop`, check that all members still have
            `--quorate-backup-to`. This alert resolves one day after the backup stopped.

      - alert: QuorateQuotaNearlyUsed
        expr: >-
          quorate_quota_occupied_bytes{job=~"quorate.*"} /
          (etcd_server_quota_backend_bytes{job=~"quorate.*"} > 0) > 0.95
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }}: {{ $value | humanizePercentage }} of the storage quota is in use'
          description: >-
            At 100 %, the cluster raises the NOSPACE alarm and rejects writes. Delete keys and compact (`quorate ctl
            compaction REVISION`), or raise `--quota-backend-bytes` on all members.

      - alert: QuorateAlarm
        expr: >-
          max by (job, alarm_type, server_id) (etcd_debugging_server_alarms{job=~"quorate.*"}
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.job }}: member {{ $labels.server_id }} has raised the {{ $labels.alarm_type }} alarm'
          description: >-
            NOSPACE means that the storage quota is exhausted and writes are rejected, so delete keys and compact.
            CORRUPT means that the member is repairing its data from the other members. If `quorate ctl alarm list`
            names member 0, no majority agrees on the data and the cluster rejects all writes: see
            "Data corruption" in docs/operations.md.

      - alert: QuorateQuarantined
        expr: 'quorate_quarantined{job=~"quorate.*"} == 1'
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} is quarantined and serves no clients, because its data is corrupt'
          description: >-
            The member is replacing its data with a copy from another member, and this is taking longer than usual.
            Check that it can reach the other members, and that its disk has space for a second copy of the data. Do not
            restart it.

      - alert: QuorateDataRepaired
        expr: >-
          increase(quorate_repairs_begun_total{job=~"quorate.*"}[1h]) > 0 or
          increase(quorate_repair_records_total{job=~"quorate.*"}[1h]) > 0 or
          increase(quorate_scrub_broken_total{job=~"quorate.*"}[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} found corrupt data'
          description: >-
            The member repairs its data from the other members. Check the disk (`smartctl -a` and the kernel log), and
            replace the member if the disk is failing. A single-node cluster cannot repair itself, so take a backup
            immediately.

  - name: quorate health
    rules:
      - alert: QuorateCertificateEndsSoon
        expr: 'quorate_certificate_not_after_seconds{job=~"quorate.*"} - time() < 14 * 86400'
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: the certificate for {{ $labels.shown_to }} expires in {{ $value | humanizeDuration }}
          description: >-
            Replace the certificate and key files. The member reloads them without a restart.

      - alert: QuorateCertificateEnds
        expr: 'quorate_certificate_not_after_seconds{job=~"quorate.*"} - time() < 2 * 86400'
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }}: the certificate for {{ $labels.shown_to }} expires in {{ $value | humanizeDuration }}
          description: >-
            Clients or members will soon be unable to connect. Replace the certificate and key files now. The member
            reloads them without a restart.

      - alert: QuoratePeerPortExposed
        expr: 'quorate_peer_authority_shared{job=~"quorate.*"} == 1 or quorate_peer_port_open{job=~"quorate.*"} == 1'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}: the peer port is less protected than the client port'
          description: >-
            A client could impersonate a member, and then read and change all data. Require mutual TLS (mTLS) on the
            peer port, and give the members their own CA or list their names: see
            "Who may act as a member" in docs/security.md.

      - alert: QuorateAuditLogFails
        expr: >-
          quorate_audit_failing{job=~"quorate.*"} == 1 or
          increase(quorate_audit_dropped_lines_total{job=~"quorate.*"}[15m]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot write its audit log'
          description: >-
            The member rejects writes, or drops audit records if it runs with `--quorate-audit-on-full=drop`. Check
            the disk that holds the audit log, and look for `cannot write the audit log` in the member's log.

      - alert: QuorateClockDrift
        expr: 'abs(quorate_network_peer_clock_ahead_seconds{job=~"quorate.*"}) > 1'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: the clock of member {{ $labels.To }} differs by {{ $value | humanizeDuration }}
          description: >-
            Check time synchronization on both machines (`timedatectl`, `chronyc tracking`).

      - alert: QuorateErrorsLogged
        expr: >-
          sum by (job, instance)
          (increase(quorate_log_lines_total{job=~"quorate.*",level=~"error|dpanic|panic|fatal"}[5m])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} logged an error'
          description: >-
            Read the lines of level `error` and above in the member's log. Each line names its cause.
