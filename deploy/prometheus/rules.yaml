# Alerts for the members of Quorate. Tests: promtool test rules rules_test.yaml
#
# `critical`: clients are refused, or soon will be; wake somebody. `warning`: look at it on the same day.
# Each job whose name begins with `quorate` is one cluster, with its replicas.
#
# Rules on the state of the cluster leave out replicas: a replica that is cut off has no leader, and reports old figures.

groups:
  - name: quorate availability
    rules:
      - alert: QuorateNotScraped
        expr: 'absent(up{job=~"quorate.*"})'
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Prometheus scrapes no member of Quorate
          description: >-
            No other alert of Quorate can fire. Check that the job's name begins with `quorate` and that it has
            targets.

      - alert: QuorateQuorumLost
        # A member whose history was replaced counts as down. A replica that is down cannot say that it has no vote, so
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
          summary: '{{ $labels.job }}: half of the voters or more do not serve'
          description: >-
            The cluster takes no writes. Start the members that are down. If most of them are gone for good, run
            `quorate recover`, with --drill if this is a copy (docs/disaster-recovery.md).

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
            The member answers no writes and no linearizable reads. Check that it reaches the peer ports of the others
            (`etcd_network_active_peers`), and look for `lost leader` in its log.

      - alert: QuorateMemberDown
        expr: 'up{job=~"quorate.*"} == 0'
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} does not answer'
          description: >-
            The cluster goes on without it. Unless it is a replica, the cluster tolerates one failure less. Look at the
            last lines of its log, and start it again. If its machine or data is gone, run `quorate ctl member replace`.

      - alert: QuorateReplicaLags
        expr: 'quorate_replica_lag_seconds{job=~"quorate.*"} > 10'
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'The replica {{ $labels.instance }} lags by {{ $value | humanizeDuration }}'
          description: >-
            Its watches and serializable reads are out of date, and a recovery from it would lose the newest writes. If
            its `etcd_server_has_leader` is 0, check that it reaches the peer ports of the voters. Otherwise look at its
            disk, and at the bandwidth between it and the leader.

      - alert: QuorateHistoryReplaced
        expr: 'quorate_history_replaced{job=~"quorate.*"} == 1'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} serves no clients, because a recovery replaced its history'
          description: >-
            The member keeps its data, which may hold writes that the recovered cluster lacks. Point its clients at the
            recovered cluster. To let it join that cluster, run `quorate recover` again. If the recovery was a
            mistake, such as a copy that was made without --drill, run `quorate recover --undo` (docs/disaster-recovery.md).

      - alert: QuorateMemberMissing
        expr: >-
          max by (job) (count by (job, instance) (etcd_network_known_peers{job=~"quorate.*"}))
          > count by (job) (up{job=~"quorate.*"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}: Prometheus scrapes fewer than its {{ $value }} members'
          description: >-
            A member has no target, so no other alert can report it. A pod that is Pending has no address. Compare
            `quorate ctl member list` with the targets.

      - alert: QuorateFrequentElections
        expr: >-
          increase(etcd_server_leader_changes_seen_total{job=~"quorate.*"}[15m]) >= 4
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} saw {{ $value | printf "%.0f" }} changes of leader in 15 minutes'
          description: >-
            Each election stops writes for a moment. Compare `etcd_network_peer_round_trip_time_seconds` with
            `--heartbeat-interval`, and look for a leader with a slow disk or no free processor
            (`etcd_server_heartbeat_send_failures_total`).

      - alert: QuorateProposalsFail
        expr: 'rate(etcd_server_proposals_failed_total{job=~"quorate.*"}[15m]) > 5'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}: {{ $value | printf "%.0f" }} writes fail each second'
          description: >-
            Clients get errors or no answer. Look at `etcd_server_proposals_pending`, and at the leader's disk and
            network.

      - alert: QuorateSnapshotSendFails
        expr: 'increase(etcd_network_snapshot_send_failures{job=~"quorate.*"}[15m]) > 0'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot bring member {{ $labels.To }} up to date'
          description: >-
            That member lags and does not catch up. Look for `failed to send database snapshot` in the log of the sender, and at
            the free disk space of the receiver.

  - name: quorate disk and data
    rules:
      - alert: QuorateSlowDisk
        expr: >-
          histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~"quorate.*"}[5m])) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}: one sync in a hundred takes {{ $value | humanizeDuration }} or more'
          description: >-
            Each write waits for the disk. Look for other programs that write to it, and for `slow fdatasync` in the
            log. Move the data folder, or the log alone with `--wal-dir`, to a faster disk.

      - alert: QuorateApplyLag
        expr: 'quorate_apply_lag_entries{job=~"quorate.*"} > 100'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} applies {{ $value }} committed entries late'
          description: >-
            Its clients wait, or read old data. Look for `apply request took too long` in its log and at
            `quorate_apply_entry_duration_seconds`: large transactions and ranges are the usual cause.

      - alert: QuorateQuotaWarning
        expr: >-
          quorate_quota_warning{job=~"quorate.*"} == 1
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}: live data is beyond 80 % of the quota'
          description: >-
            Find the keys that grow with the dashboard at `/dashboard` of a member. Delete what is not needed,
            compact, set `--auto-compaction-retention`, or raise `--quota-backend-bytes` on all members.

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
            `quorate ctl backup status` names the cause and the next step.

      - alert: QuorateBackupWarning
        expr: >-
          max by (job) (quorate_backup_warnings{job=~"quorate.*"}
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}: the backup has lost older moments, or a part of it fails'
          description: >-
            `quorate ctl backup status` shows the warnings. New changes are still backed up.

      - alert: QuorateBackupLate
        expr: >-
          max by (job) (quorate_backup_waiting_seconds{job=~"quorate.*"}
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1) > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}: the newest changes are not backed up since {{ $value | humanizeDuration }}'
          description: >-
            `quorate ctl backup status` says why. The members keep their log and upload it later; if that takes longer
            than they have room for, the backup gets a gap.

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
            `--quorate-backup-to`. This alert ends one day after the stop.

      - alert: QuorateQuotaNearlyUsed
        expr: >-
          etcd_mvcc_db_total_size_in_use_in_bytes{job=~"quorate.*"} /
          (etcd_server_quota_backend_bytes{job=~"quorate.*"} > 0) > 0.95
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }}: {{ $value | humanizePercentage }} of the quota is in use'
          description: >-
            At 100 % the NOSPACE alarm is raised and writes are refused. Delete keys and compact (`quorate ctl
            compaction REVISION`), or raise `--quota-backend-bytes` on all members.

      - alert: QuorateAlarm
        expr: >-
          max by (job, alarm_type, server_id) (etcd_debugging_server_alarms{job=~"quorate.*"}
          unless on (job, instance) quorate_is_replica{job=~"quorate.*"} == 1) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.job }}: member {{ $labels.server_id }} has the alarm {{ $labels.alarm_type }}'
          description: >-
            NOSPACE: the quota is used up and writes are refused; delete keys and compact. CORRUPT: the member repairs
            its data from the others; if `quorate ctl alarm list` names member 0, no majority agrees and the cluster
            refuses all writes: see "Damaged data" in docs/operations.md.

      - alert: QuorateQuarantined
        expr: 'quorate_quarantined{job=~"quorate.*"} == 1'
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} serves no clients, because its data is wrong'
          description: >-
            The member replaces its data with that of another member. This takes longer than usual: check that it
            reaches the others, and that its disk has room for a second copy of the data. Do not restart it.

      - alert: QuorateDataRepaired
        expr: >-
          increase(quorate_repairs_begun_total{job=~"quorate.*"}[1h]) > 0 or
          increase(quorate_repair_records_total{job=~"quorate.*"}[1h]) > 0 or
          increase(quorate_scrub_broken_total{job=~"quorate.*"}[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} found damage in its data'
          description: >-
            The member repairs itself from the others. Check the disk (`smartctl -a`, the kernel's log), and replace
            the member if the disk is failing. A cluster of one member cannot repair itself: take a backup at once.

  - name: quorate health
    rules:
      - alert: QuorateCertificateEndsSoon
        expr: 'quorate_certificate_not_after_seconds{job=~"quorate.*"} - time() < 14 * 86400'
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: the certificate for {{ $labels.shown_to }} ends in {{ $value | humanizeDuration }}
          description: >-
            Put a new certificate and key in place of the old files. The member reads them without a restart.

      - alert: QuorateCertificateEnds
        expr: 'quorate_certificate_not_after_seconds{job=~"quorate.*"} - time() < 2 * 86400'
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $labels.instance }}: the certificate for {{ $labels.shown_to }} ends in {{ $value | humanizeDuration }}
          description: >-
            Clients or members soon cannot connect. Put a new certificate and key in place of the old files now. The
            member reads them without a restart.

      - alert: QuoratePeerPortExposed
        expr: 'quorate_peer_authority_shared{job=~"quorate.*"} == 1 or quorate_peer_port_open{job=~"quorate.*"} == 1'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}: the peer port is less protected than the client port'
          description: >-
            A client could act as a member, and so read and change all data. Require certificates at the peer port, and
            give the members a CA of their own or list their names: see "Who may act as a member" in docs/security.md.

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
            The member drops lines, or refuses writes if it has `--quorate-audit-on-full=refuse`. Check the disk of the
            audit log, and look for `cannot write the audit log` in the member's log.

      - alert: QuorateClockDrift
        expr: 'abs(quorate_network_peer_clock_ahead_seconds{job=~"quorate.*"}) > 1'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ $labels.instance }}: the clock of member {{ $labels.To }} differs by {{ $value | humanizeDuration }}
          description: Check the time synchronisation on both machines (`timedatectl`, `chronyc tracking`).

      - alert: QuorateErrorsLogged
        expr: >-
          sum by (job, instance)
          (increase(quorate_log_lines_total{job=~"quorate.*",level=~"error|dpanic|panic|fatal"}[5m])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} logged an error'
          description: Read the lines of level `error` and above in its log. Each names its cause.
