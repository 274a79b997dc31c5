# promtool test rules rules_test.yaml
#
# Each alert fires for the series that need it, and for no others.

rule_files:
  - rules.yaml

evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - series: 'up{job="other"}'
        values: 1x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateNotScraped", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateNotScraped", alertstate="firing",
              severity="critical"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'up{job="quorate",instance="good"}'
        values: 1x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateNotScraped", alertstate="firing"}
        eval_time: 10m

  - interval: 1m
    input_series:
      - series: 'up{job="quorate-bad",instance="m0"}'
        values: 1x10
      - series: 'up{job="quorate-bad",instance="m1"}'
        values: 0x10
      - series: 'up{job="quorate-bad",instance="m2"}'
        values: 0x10
      - series: 'up{job="quorate-good",instance="m0"}'
        values: 1x10
      - series: 'up{job="quorate-good",instance="m1"}'
        values: 1x10
      - series: 'up{job="quorate-good",instance="m2"}'
        values: 0x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateQuorumLost", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateQuorumLost", alertstate="firing",
              severity="critical", job="quorate-bad"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{job="quorate",instance="bad"}'
        values: 0x10
      - series: 'etcd_server_has_leader{job="quorate",instance="good"}'
        values: 1x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateNoLeader", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateNoLeader", alertstate="firing",
              severity="critical", instance="bad", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'up{job="quorate",instance="bad"}'
        values: 0x10
      - series: 'up{job="quorate",instance="good"}'
        values: 1x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateMemberDown", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateMemberDown", alertstate="firing",
              severity="warning", instance="bad", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'etcd_network_known_peers{job="quorate-bad",instance="a",Remote="1"}'
        values: 1x10
      - series: 'etcd_network_known_peers{job="quorate-bad",instance="a",Remote="2"}'
        values: 1x10
      - series: 'up{job="quorate-bad",instance="a"}'
        values: 1x10
      - series: 'etcd_network_known_peers{job="quorate-good",instance="a",Remote="1"}'
        values: 1x10
      - series: 'up{job="quorate-good",instance="a"}'
        values: 1x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateMemberMissing", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateMemberMissing", alertstate="firing",
              severity="warning", job="quorate-bad"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'etcd_server_leader_changes_seen_total{job="quorate",instance="bad"}'
        values: 1+1x15
      - series: 'etcd_server_leader_changes_seen_total{job="quorate",instance="good"}'
        values: 1x15
      # In this rolling restart, each member is the leader when its turn comes.
      - series: 'etcd_server_leader_changes_seen_total{job="quorate-rolled",instance="m1"}'
        values: 5x3 6 1 2 3x8
      - series: 'process_start_time_seconds{job="quorate-rolled",instance="m1"}'
        values: 1x4 2x10
      - series: 'process_start_time_seconds{job="quorate-rolled",instance="m2"}'
        values: 1x5 2x9
      - series: 'process_start_time_seconds{job="quorate-rolled",instance="m3"}'
        values: 1x6 2x8
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateFrequentElections", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateFrequentElections", alertstate="firing",
              severity="warning", instance="bad", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'etcd_server_proposals_failed_total{job="quorate",instance="bad"}'
        values: 0+600x15
      - series: 'etcd_server_proposals_failed_total{job="quorate",instance="good"}'
        values: 0+60x15
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateProposalsFail", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateProposalsFail", alertstate="firing",
              severity="warning", instance="bad", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'etcd_network_snapshot_send_failures{job="quorate",instance="bad",To="a1"}'
        values: 1+1x15
      - series: 'etcd_network_snapshot_send_failures{job="quorate",instance="good",To="a1"}'
        values: 1x15
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateSnapshotSendFails", alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateSnapshotSendFails", alertstate="firing",
              severity="warning", instance="bad", job="quorate", To="a1"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="bad",le="0.512"}'
        values: 0+10x30
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="bad",le="1.024"}'
        values: 0+100x30
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="bad",le="+Inf"}'
        values: 0+100x30
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="good",le="0.008"}'
        values: 0+100x30
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="good",le="1.024"}'
        values: 0+100x30
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate",instance="good",le="+Inf"}'
        values: 0+100x30
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateSlowDisk", alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateSlowDisk", alertstate="firing",
              severity="warning", instance="bad", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_apply_lag_entries{job="quorate",instance="bad"}'
        values: 500x10
      - series: 'quorate_apply_lag_entries{job="quorate",instance="good"}'
        values: 0 500 0x8
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateApplyLag", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateApplyLag", alertstate="firing",
              severity="warning", instance="bad", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_backup_problem{job="quorate-bad",instance="a"}'
        values: 1x5
      - series: 'quorate_backup_warnings{job="quorate-bad",instance="a"}'
        values: 2x5
      - series: 'quorate_backup_problem{job="quorate-good",instance="a"}'
        values: 1 0x4
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateBackupUnsafe", alertstate="firing"}
        eval_time: 1m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateBackupUnsafe", alertstate="firing",
              severity="critical", job="quorate-bad"}
            value: 1
      - expr: ALERTS{alertname="QuorateBackupWarning", alertstate="firing"}
        eval_time: 1m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateBackupWarning", alertstate="firing",
              severity="warning", job="quorate-bad"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_backup_waiting_seconds{job="quorate-bad",instance="a"}'
        values: 70+60x10
      - series: 'quorate_backup_waiting_seconds{job="quorate-good",instance="a"}'
        values: 3 70 0x8
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateBackupLate", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateBackupLate", alertstate="firing",
              severity="warning", job="quorate-bad"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_prefix_quota_used{job="quorate",instance="a",kind="bytes",prefix="full/"}'
        values: 90x10
      - series: 'quorate_prefix_quota_limit{job="quorate",instance="a",kind="bytes",prefix="full/"}'
        values: 100x10
      - series: 'quorate_prefix_quota_used{job="quorate",instance="a",kind="bytes",prefix="good/"}'
        values: 70x10
      - series: 'quorate_prefix_quota_limit{job="quorate",instance="a",kind="bytes",prefix="good/"}'
        values: 100x10
      - series: 'quorate_prefix_quota_warning{job="quorate",instance="a"}'
        values: 1x10
      - series: 'quorate_prefix_quota_warning{job="quorate-unnamed",instance="b"}'
        values: 1x10
      - series: 'quorate_prefix_quota_warning{job="quorate-good",instance="c"}'
        values: 0x10
      - series: 'quorate_early_compactions_total{job="quorate",instance="a"}'
        values: 0x4 1x5
      - series: 'quorate_early_compactions_total{job="quorate-good",instance="c"}'
        values: 3x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuoratePrefixQuotaWarning", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuoratePrefixQuotaWarning", alertstate="firing",
              severity="warning", job="quorate", kind="bytes", prefix="full/"}
            value: 1
          - labels: >-
              ALERTS{alertname="QuoratePrefixQuotaWarning", alertstate="firing",
              severity="warning", job="quorate-unnamed"}
            value: 1
      - expr: ALERTS{alertname="QuorateHistoryShortened", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateHistoryShortened", alertstate="firing",
              severity="warning", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_quota_warning{job="quorate",instance="bad"}'
        values: 1x10
      - series: 'quorate_quota_warning{job="quorate",instance="good"}'
        values: 0x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateQuotaWarning", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateQuotaWarning", alertstate="firing",
              severity="warning", instance="bad", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_quota_occupied_bytes{job="quorate",instance="bad"}'
        values: 97x10
      - series: 'etcd_server_quota_backend_bytes{job="quorate",instance="bad"}'
        values: 100x10
      - series: 'quorate_quota_occupied_bytes{job="quorate",instance="good"}'
        values: 90x10
      - series: 'etcd_server_quota_backend_bytes{job="quorate",instance="good"}'
        values: 100x10
      - series: 'quorate_quota_occupied_bytes{job="quorate",instance="unlimited"}'
        values: 97x10
      - series: 'etcd_server_quota_backend_bytes{job="quorate",instance="unlimited"}'
        values: 0x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateQuotaNearlyUsed", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateQuotaNearlyUsed", alertstate="firing",
              severity="critical", instance="bad", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'etcd_debugging_server_alarms{job="quorate",instance="m0",alarm_type="NOSPACE",server_id="a1"}'
        values: 1x10
      - series: 'etcd_debugging_server_alarms{job="quorate",instance="m1",alarm_type="NOSPACE",server_id="a1"}'
        values: 1x10
      - series: 'etcd_debugging_server_alarms{job="quorate",instance="m1",alarm_type="CORRUPT",server_id="b2"}'
        values: 1 _x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateAlarm", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateAlarm", alertstate="firing",
              severity="critical", alarm_type="NOSPACE", server_id="a1", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_quarantined{job="quorate",instance="bad"}'
        values: 1x10
      - series: 'quorate_quarantined{job="quorate",instance="good"}'
        values: 1 1 0x8
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateQuarantined", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateQuarantined", alertstate="firing",
              severity="critical", instance="bad", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_repairs_begun_total{job="quorate",instance="replaced"}'
        values: 0x20 1x10
      - series: 'quorate_repair_records_total{job="quorate",instance="repaired"}'
        values: 0x20 3x10
      - series: 'quorate_scrub_broken_total{job="quorate",instance="scrubbed"}'
        values: 0x20 1x10
      - series: 'quorate_repairs_begun_total{job="quorate",instance="good"}'
        values: 2x30
      - series: 'quorate_repair_records_total{job="quorate",instance="good"}'
        values: 2x30
      - series: 'quorate_scrub_broken_total{job="quorate",instance="good"}'
        values: 2x30
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateDataRepaired", alertstate="firing"}
        eval_time: 30m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateDataRepaired", alertstate="firing",
              severity="warning", instance="replaced", job="quorate"}
            value: 1
          - labels: >-
              ALERTS{alertname="QuorateDataRepaired", alertstate="firing",
              severity="warning", instance="repaired", job="quorate"}
            value: 1
          - labels: >-
              ALERTS{alertname="QuorateDataRepaired", alertstate="firing",
              severity="warning", instance="scrubbed", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_certificate_not_after_seconds{job="quorate",instance="bad",shown_to="clients"}'
        values: 864000x10
      - series: 'quorate_certificate_not_after_seconds{job="quorate",instance="good",shown_to="clients"}'
        values: 2592000x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateCertificateEndsSoon", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateCertificateEndsSoon", alertstate="firing",
              severity="warning", instance="bad", job="quorate", shown_to="clients"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_certificate_not_after_seconds{job="quorate",instance="bad",shown_to="clients"}'
        values: 86400x10
      - series: 'quorate_certificate_not_after_seconds{job="quorate",instance="good",shown_to="clients"}'
        values: 864000x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateCertificateEnds", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateCertificateEnds", alertstate="firing",
              severity="critical", instance="bad", job="quorate", shown_to="clients"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_network_peer_clock_ahead_seconds{job="quorate",instance="bad",To="a1"}'
        values: -3x10
      - series: 'quorate_network_peer_clock_ahead_seconds{job="quorate",instance="good",To="a1"}'
        values: 0.2x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateClockDrift", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateClockDrift", alertstate="firing",
              severity="warning", instance="bad", job="quorate", To="a1"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_log_lines_total{job="quorate",instance="bad",level="error"}'
        values: 0x8 1x2
      - series: 'quorate_log_lines_total{job="quorate",instance="good",level="error"}'
        values: 7x10
      - series: 'quorate_log_lines_total{job="quorate",instance="good",level="warn"}'
        values: 0+5x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateErrorsLogged", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateErrorsLogged", alertstate="firing",
              severity="warning", instance="bad", job="quorate"}
            value: 1

  # A replica that is cut off raises one alert, whatever old figures it reports.
  - interval: 1m
    input_series:
      - series: 'up{job="quorate",instance="m0"}'
        values: 1x20
      - series: 'etcd_server_has_leader{job="quorate",instance="m0"}'
        values: 1x20
      - series: 'quorate_is_replica{job="quorate",instance="m0"}'
        values: 0x20
      - series: 'up{job="quorate",instance="r0"}'
        values: 1x20
      - series: 'quorate_is_replica{job="quorate",instance="r0"}'
        values: 1x20
      - series: 'etcd_server_has_leader{job="quorate",instance="r0"}'
        values: 0x20
      - series: 'quorate_replica_lag_seconds{job="quorate",instance="r0"}'
        values: 0+60x20
      - series: 'etcd_server_leader_changes_seen_total{job="quorate",instance="r0"}'
        values: 1+1x20
      - series: 'quorate_backup_problem{job="quorate",instance="r0"}'
        values: 1x20
      - series: 'quorate_backup_warnings{job="quorate",instance="r0"}'
        values: 1x20
      - series: 'quorate_backup_waiting_seconds{job="quorate",instance="r0"}'
        values: 900x20
      - series: 'quorate_quota_warning{job="quorate",instance="r0"}'
        values: 1x20
      - series: 'quorate_quota_occupied_bytes{job="quorate",instance="r0"}'
        values: 97x20
      - series: 'etcd_server_quota_backend_bytes{job="quorate",instance="r0"}'
        values: 100x20
      - series: 'etcd_debugging_server_alarms{job="quorate",instance="r0"}'
        values: 1x20
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateReplicaLags", alertstate="firing",
              severity="warning", instance="r0", job="quorate"}
            value: 1

  # A short or small lag raises no alert.
  - interval: 1m
    input_series:
      - series: 'quorate_replica_lag_seconds{job="quorate",instance="bad"}'
        values: 11x20
      - series: 'quorate_replica_lag_seconds{job="quorate",instance="far"}'
        values: 2x20
      - series: 'quorate_replica_lag_seconds{job="quorate",instance="busy"}'
        values: 0x18 30 30
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateReplicaLags", alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateReplicaLags", alertstate="firing",
              severity="warning", instance="bad", job="quorate"}
            value: 1

  # Replicas that are down do not affect the quorum, even if they never responded.
  - interval: 1m
    input_series:
      - series: 'up{job="quorate",instance="m0"}'
        values: 1x20
      - series: 'etcd_server_has_leader{job="quorate",instance="m0"}'
        values: 1x20
      - series: 'quorate_is_replica{job="quorate",instance="m0"}'
        values: 0x20
      - series: 'up{job="quorate",instance="r0"}'
        values: 0x20
      - series: 'up{job="quorate",instance="r1"}'
        values: 0x20
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateMemberDown", alertstate="firing",
              severity="warning", instance="r0", job="quorate"}
            value: 1
          - labels: >-
              ALERTS{alertname="QuorateMemberDown", alertstate="firing",
              severity="warning", instance="r1", job="quorate"}
            value: 1

  # Replicas that respond do not hide a lost quorum.
  - interval: 1m
    input_series:
      - series: 'up{job="quorate",instance="m0"}'
        values: 0x20
      - series: 'up{job="quorate",instance="r0"}'
        values: 1x20
      - series: 'quorate_is_replica{job="quorate",instance="r0"}'
        values: 1x20
      - series: 'etcd_server_has_leader{job="quorate",instance="r0"}'
        values: 0x20
      - series: 'up{job="quorate",instance="r1"}'
        values: 1x20
      - series: 'quorate_is_replica{job="quorate",instance="r1"}'
        values: 1x20
      - series: 'etcd_server_has_leader{job="quorate",instance="r1"}'
        values: 0x20
    promql_expr_test:
      - expr: ALERTS{severity="critical", alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateQuorumLost", alertstate="firing",
              severity="critical", job="quorate"}
            value: 1

  # A replica that a recovery has promoted counts as a voter.
  - interval: 1m
    input_series:
      - series: 'up{job="quorate",instance="r0"}'
        values: 1x20
      - series: 'quorate_is_replica{job="quorate",instance="r0"}'
        values: 1x5 0x14
      - series: 'etcd_server_has_leader{job="quorate",instance="r0"}'
        values: 0x20
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateNoLeader", alertstate="firing",
              severity="critical", instance="r0", job="quorate"}
            value: 1

  # A superseded member raises no critical alert while the recovered cluster is available.
  - interval: 1m
    input_series:
      - series: 'up{job="quorate",instance="old"}'
        values: 1x20
      - series: 'quorate_history_replaced{job="quorate",instance="old"}'
        values: 1x20
      - series: 'etcd_server_has_leader{job="quorate",instance="old"}'
        values: 0x20
      - series: 'up{job="quorate",instance="new"}'
        values: 1x20
      - series: 'quorate_history_replaced{job="quorate",instance="new"}'
        values: 0x20
      - series: 'etcd_server_has_leader{job="quorate",instance="new"}'
        values: 1x20
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateHistoryReplaced", alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateHistoryReplaced", alertstate="firing",
              severity="warning", instance="old", job="quorate"}
            value: 1
      - expr: ALERTS{severity="critical", alertstate="firing"}
        eval_time: 20m

  # A cluster of superseded members is unavailable.
  - interval: 1m
    input_series:
      - series: 'up{job="quorate",instance="old"}'
        values: 1x20
      - series: 'quorate_history_replaced{job="quorate",instance="old"}'
        values: 1x20
    promql_expr_test:
      - expr: ALERTS{severity="critical", alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateQuorumLost", alertstate="firing",
              severity="critical", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_backup_running{job="quorate-stopped",instance="m0"}'
        values: 1 1 0x8
      - series: 'quorate_backup_running{job="quorate-stopped",instance="cut-off"}'
        values: 1x10
      - series: 'quorate_is_replica{job="quorate-stopped",instance="cut-off"}'
        values: 1x10
      - series: 'quorate_backup_running{job="quorate-running",instance="m0"}'
        values: 1x10
      - series: 'quorate_backup_running{job="quorate-without",instance="m0"}'
        values: 0x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateBackupStopped", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateBackupStopped", alertstate="firing",
              severity="warning", job="quorate-stopped"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_peer_authority_shared{job="quorate",instance="shared"}'
        values: 1x10
      - series: 'quorate_peer_port_open{job="quorate",instance="open"}'
        values: 1x10
      - series: 'quorate_peer_authority_shared{job="quorate",instance="good"}'
        values: 0x10
      - series: 'quorate_peer_port_open{job="quorate",instance="good"}'
        values: 0x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuoratePeerPortExposed", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuoratePeerPortExposed", alertstate="firing",
              severity="warning", instance="shared", job="quorate"}
            value: 1
          - labels: >-
              ALERTS{alertname="QuoratePeerPortExposed", alertstate="firing",
              severity="warning", instance="open", job="quorate"}
            value: 1

  - interval: 1m
    input_series:
      - series: 'quorate_audit_failing{job="quorate",instance="failing"}'
        values: 1x10
      - series: 'quorate_audit_dropped_lines_total{job="quorate",instance="dropping"}'
        values: 0+5x10
      - series: 'quorate_audit_failing{job="quorate",instance="good"}'
        values: 0x10
      - series: 'quorate_audit_dropped_lines_total{job="quorate",instance="good"}'
        values: 7x10
    promql_expr_test:
      - expr: ALERTS{alertname="QuorateAuditLogFails", alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: >-
              ALERTS{alertname="QuorateAuditLogFails", alertstate="firing",
              severity="warning", instance="failing", job="quorate"}
            value: 1
          - labels: >-
              ALERTS{alertname="QuorateAuditLogFails", alertstate="firing",
              severity="warning", instance="dropping", job="quorate"}
            value: 1
