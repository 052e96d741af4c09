# Cluster `a` has the fault. Cluster `b` is a control that must neither alert nor mask it.
# A check without `exp_alerts` expects silence.
rule_files: [../rules/quorate-health.yml]
evaluation_interval: 1m

tests:
  - name: two of three members die, then return
    interval: 1m
    input_series:
      - {series: 'up{quorate_cluster="a", instance="a1"}', values: 1x20}
      - {series: 'up{quorate_cluster="a", instance="a2"}', values: 1x4 0x9 1x5}
      - {series: 'up{quorate_cluster="a", instance="a3"}', values: 1x4 0x9 1x5}
      - {series: 'etcd_server_has_leader{quorate_cluster="a", instance="a1"}', values: 1x4 0x9 1x5}
      - {series: 'up{quorate_cluster="b", instance="b1"}', values: 1x20}
      - {series: 'etcd_server_has_leader{quorate_cluster="b", instance="b1"}', values: 1x20}
    alert_rule_test:
      - {alertname: QuorateNoQuorum, eval_time: 5m}
      - alertname: QuorateNoQuorum
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, quorate_cluster: a}
            exp_annotations:
              summary: No reachable member of a has a leader.
              runbook_url: docs/operations/RUNBOOKS.md#quoratenoquorum
      - {alertname: QuorateMemberDown, eval_time: 7m}
      - alertname: QuorateMemberDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a2}
            exp_annotations:
              summary: Prometheus cannot scrape a2.
              runbook_url: docs/operations/RUNBOOKS.md#quoratememberdown
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a3}
            exp_annotations:
              summary: Prometheus cannot scrape a3.
              runbook_url: docs/operations/RUNBOOKS.md#quoratememberdown
      - {alertname: QuorateMemberIsolated, eval_time: 14m}
      - {alertname: QuorateNoQuorum, eval_time: 15m}

  - name: every member is down, beside an etcd cluster that is down too
    interval: 1m
    input_series:
      - {series: 'up{quorate_cluster="a", instance="a1"}', values: 0x10}
      - {series: 'up{job="etcd"}', values: 0x10}
    alert_rule_test:
      - alertname: QuorateNoQuorum
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, quorate_cluster: a}
            exp_annotations:
              summary: No reachable member of a has a leader.
              runbook_url: docs/operations/RUNBOOKS.md#quoratenoquorum
      - {alertname: QuorateTargetsMissing, eval_time: 10m}

  - name: a voter is partitioned, and a learner does not make up for it
    interval: 1m
    input_series:
      - {series: 'quorate_voters{quorate_cluster="a", instance="a1"}', values: 3x10}
      - {series: 'etcd_server_has_leader{quorate_cluster="a", instance="a1"}', values: 0x10}
      - {series: 'etcd_server_has_leader{quorate_cluster="a", instance="a2"}', values: 1x10}
      - {series: 'etcd_server_has_leader{quorate_cluster="a", instance="a3"}', values: 1x10}
      - {series: 'etcd_server_has_leader{quorate_cluster="a", instance="a4"}', values: 1x10}
      - {series: 'etcd_server_is_learner{quorate_cluster="a", instance="a1"}', values: 0x10}
      - {series: 'etcd_server_is_learner{quorate_cluster="a", instance="a2"}', values: 0x10}
      - {series: 'etcd_server_is_learner{quorate_cluster="a", instance="a3"}', values: 0x10}
      - {series: 'etcd_server_is_learner{quorate_cluster="a", instance="a4"}', values: 1x10}
      - {series: 'up{quorate_cluster="a", instance="a1"}', values: 1x10}
      - {series: 'quorate_voters{quorate_cluster="b", instance="b1"}', values: 1x10}
      - {series: 'etcd_server_has_leader{quorate_cluster="b", instance="b1"}', values: 1x10}
      - {series: 'etcd_server_is_learner{quorate_cluster="b", instance="b1"}', values: 0x10}
    alert_rule_test:
      - {alertname: QuorateVotersMissing, eval_time: 4m}
      - alertname: QuorateVotersMissing
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a}
            exp_annotations:
              summary: a is missing 1 of its voters.
              runbook_url: docs/operations/RUNBOOKS.md#quoratevotersmissing
      - alertname: QuorateMemberIsolated
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: a1 has no leader, but other members do.
              runbook_url: docs/operations/RUNBOOKS.md#quoratememberisolated
      - {alertname: QuorateNoQuorum, eval_time: 10m}

  - name: repeated elections, compared with a rolling restart
    interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{quorate_cluster="a", instance="a1"}', values: 0+1x20}
      - {series: 'etcd_server_leader_changes_seen_total{quorate_cluster="b", instance="b1"}', values: 1x5 2 3 4x12}
    alert_rule_test:
      - alertname: QuorateFrequentLeaderChanges
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a}
            exp_annotations:
              summary: a changed leader more than 4 times in 15 minutes.
              runbook_url: docs/operations/RUNBOOKS.md#quoratefrequentleaderchanges

  - name: a member goes out of service, then stalls in its rebuild
    interval: 1m
    input_series:
      - {series: 'quorate_out_of_service{quorate_cluster="a", instance="a1"}', values: 1x7 stale}
      - {series: 'quorate_starting{quorate_cluster="a", instance="a1"}', values: 0x7 1x12}
      - {series: 'quorate_starting{quorate_cluster="b", instance="b1"}', values: 1x9 0x10}
    alert_rule_test:
      - {alertname: QuorateMemberNotServing, eval_time: 14m}
      - alertname: QuorateMemberNotServing
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: a1 has been starting or rebuilding for 15 minutes.
              runbook_url: docs/operations/RUNBOOKS.md#quoratemembernotserving

  - name: a crash loop, compared with one restart
    interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{quorate_cluster="a", instance="a1"}', values: 0x2 180x2 360x2 540x2}
      - {series: 'process_start_time_seconds{quorate_cluster="b", instance="b1"}', values: 0x2 180x8}
    alert_rule_test:
      - {alertname: QuorateMemberRestarting, eval_time: 8m}
      - alertname: QuorateMemberRestarting
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: a1 restarted 3 times in 30 minutes.
              runbook_url: docs/operations/RUNBOOKS.md#quoratememberrestarting

  - name: a member stops applying, compared with scrape skew on a busy cluster
    interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_applied_total{quorate_cluster="a", instance="a1"}', values: 100x20}
      - {series: 'etcd_server_proposals_applied_total{quorate_cluster="a", instance="a2"}', values: 100+10x20}
      - {series: 'etcd_server_proposals_applied_total{quorate_cluster="b", instance="b1"}', values: 0+600000x20}
      - {series: 'etcd_server_proposals_applied_total{quorate_cluster="b", instance="b2"}', values: 150000+600000x20}
    alert_rule_test:
      - {alertname: QuorateMemberLagging, eval_time: 7m}
      - alertname: QuorateMemberLagging
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: a1 is more than 2 minutes behind its cluster.
              runbook_url: docs/operations/RUNBOOKS.md#quoratememberlagging

  - name: 5% of round trips are slow, compared with 0.5%
    interval: 1m
    input_series:
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{quorate_cluster="a", instance="a1", To="f1",
          le="0.1024"}'
        values: 0+950x20
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{quorate_cluster="a", instance="a1", To="f1",
          le="0.4096"}'
        values: 0+1000x20
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{quorate_cluster="a", instance="a1", To="f1",
          le="+Inf"}'
        values: 0+1000x20
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{quorate_cluster="b", instance="b1", To="f2",
          le="0.1024"}'
        values: 0+995x20
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{quorate_cluster="b", instance="b1", To="f2",
          le="0.4096"}'
        values: 0+1000x20
      - series: 'etcd_network_peer_round_trip_time_seconds_bucket{quorate_cluster="b", instance="b1", To="f2",
          le="+Inf"}'
        values: 0+1000x20
    alert_rule_test:
      - {alertname: QuorateSlowPeerNetwork, eval_time: 10m}
      - alertname: QuorateSlowPeerNetwork
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1, To: f1}
            exp_annotations:
              summary: The p99 round trip from a1 to member f1 is over 200 ms.
              runbook_url: docs/operations/RUNBOOKS.md#quorateslowpeernetwork

  - name: 5% of fsyncs are slow, compared with 0.5%
    interval: 1m
    input_series:
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{quorate_cluster="a", instance="a1", le="0.064"}'
        values: 0+950x20
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{quorate_cluster="a", instance="a1", le="0.256"}'
        values: 0+1000x20
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{quorate_cluster="a", instance="a1", le="+Inf"}'
        values: 0+1000x20
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{quorate_cluster="b", instance="b1", le="0.064"}'
        values: 0+995x20
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{quorate_cluster="b", instance="b1", le="0.256"}'
        values: 0+1000x20
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{quorate_cluster="b", instance="b1", le="+Inf"}'
        values: 0+1000x20
    alert_rule_test:
      - {alertname: QuorateSlowFsync, eval_time: 10m}
      - alertname: QuorateSlowFsync
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: The p99 WAL fsync on a1 is over 100 ms.
              runbook_url: docs/operations/RUNBOOKS.md#quorateslowfsync

  - name: the database grows, compared with a steady one and one without a quota
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{quorate_cluster="a", instance="a1"}', values: 300+5x110}
      - {series: 'etcd_server_quota_backend_bytes{quorate_cluster="a", instance="a1"}', values: 1000x110}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{quorate_cluster="b", instance="b1"}', values: 700x110}
      - {series: 'etcd_server_quota_backend_bytes{quorate_cluster="b", instance="b1"}', values: 1000x110}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{quorate_cluster="b", instance="b2"}', values: 700x110}
      - {series: 'etcd_server_quota_backend_bytes{quorate_cluster="b", instance="b2"}', values: 0x110}
    alert_rule_test:
      - {alertname: QuorateQuotaFillingUp, eval_time: 30m}
      - alertname: QuorateQuotaFillingUp
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: a1 will reach its quota within 4 hours.
              runbook_url: docs/operations/RUNBOOKS.md#quoratequotafillingup
      - {alertname: QuorateQuotaNearlyFull, eval_time: 100m}
      - alertname: QuorateQuotaNearlyFull
        eval_time: 110m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: a1 uses 85% of its quota.
              runbook_url: docs/operations/RUNBOOKS.md#quoratequotanearlyfull

  - name: a data disk and a WAL disk are nearly full
    interval: 1m
    input_series:
      - {series: 'quorate_disk_free_bytes{quorate_cluster="a", instance="a1"}', values: 5x5}
      - {series: 'quorate_disk_total_bytes{quorate_cluster="a", instance="a1"}', values: 100x5}
      - {series: 'quorate_wal_disk_free_bytes{quorate_cluster="a", instance="a2"}', values: 8x5}
      - {series: 'quorate_wal_disk_total_bytes{quorate_cluster="a", instance="a2"}', values: 100x5}
      - {series: 'quorate_disk_free_bytes{quorate_cluster="b", instance="b1"}', values: 11x5}
      - {series: 'quorate_disk_total_bytes{quorate_cluster="b", instance="b1"}', values: 100x5}
    alert_rule_test:
      - alertname: QuorateDiskNearlyFull
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: A disk of a1 has 5% free.
              runbook_url: docs/operations/RUNBOOKS.md#quoratedisknearlyfull
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a2}
            exp_annotations:
              summary: A disk of a2 has 8% free.
              runbook_url: docs/operations/RUNBOOKS.md#quoratedisknearlyfull

  - name: an alarm that every member reports alerts once
    interval: 1m
    input_series:
      - {series: 'quorate_alarm_no_space{quorate_cluster="a", instance="a1"}', values: 0 1 0}
      - {series: 'quorate_alarm_no_space{quorate_cluster="a", instance="a2"}', values: 0 1 0}
      - {series: 'quorate_alarm_no_space{quorate_cluster="b", instance="b1"}', values: 0 0 0}
      - {series: 'quorate_alarm_corrupt{quorate_cluster="a", instance="a1"}', values: 0 0 1}
      - {series: 'quorate_alarm_corrupt{quorate_cluster="a", instance="a2"}', values: 0 0 1}
      - {series: 'quorate_alarm_corrupt{quorate_cluster="b", instance="b1"}', values: 0 0 0}
    alert_rule_test:
      - alertname: QuorateNoSpaceAlarm
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, quorate_cluster: a}
            exp_annotations:
              summary: a has a NOSPACE alarm and rejects puts.
              runbook_url: docs/operations/RUNBOOKS.md#quoratenospacealarm
      - {alertname: QuorateNoSpaceAlarm, eval_time: 2m}
      - {alertname: QuorateCorruptAlarm, eval_time: 1m}
      - alertname: QuorateCorruptAlarm
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, quorate_cluster: a}
            exp_annotations:
              summary: a has a CORRUPT alarm and rejects writes.
              runbook_url: docs/operations/RUNBOOKS.md#quoratecorruptalarm

  - name: the scrubber and the hash check each find corruption
    interval: 1m
    input_series:
      - {series: 'quorate_scrub_faults_total{quorate_cluster="a", instance="a1"}', values: 0x4 1x70}
      - {series: 'quorate_corruption_found_total{quorate_cluster="a", instance="a1"}', values: 0x75}
      - {series: 'quorate_scrub_faults_total{quorate_cluster="a", instance="a2"}', values: 0x75}
      - {series: 'quorate_corruption_found_total{quorate_cluster="a", instance="a2"}', values: 0x4 1x70}
      - {series: 'quorate_scrub_faults_total{quorate_cluster="b", instance="b1"}', values: 0x75}
    alert_rule_test:
      - alertname: QuorateCorruptionDetected
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: a1 detected corruption in the last hour.
              runbook_url: docs/operations/RUNBOOKS.md#quoratecorruptiondetected
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a2}
            exp_annotations:
              summary: a2 detected corruption in the last hour.
              runbook_url: docs/operations/RUNBOOKS.md#quoratecorruptiondetected
      - {alertname: QuorateCorruptionDetected, eval_time: 70m}

  - name: a certificate for one hour
    interval: 1m
    input_series:
      - series: 'quorate_tls_certificate_expiry_timestamp_seconds{quorate_cluster="a", instance="a1", side="peer"}'
        values: 3600x60
      - series: 'quorate_tls_certificate_start_timestamp_seconds{quorate_cluster="a", instance="a1", side="peer"}'
        values: 0x60
    alert_rule_test:
      - {alertname: QuorateCertificateExpiring, eval_time: 41m}
      - {alertname: QuorateCertificateExpiryImminent, eval_time: 50m}
      - alertname: QuorateCertificateExpiring
        eval_time: 50m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: A certificate of a1 has less than 30 days left.
              runbook_url: docs/operations/RUNBOOKS.md#quoratecertificateexpiring

  - name: the peer certificate has 100, 20, then 5 days left
    interval: 1m
    input_series:
      - series: 'quorate_tls_certificate_expiry_timestamp_seconds{quorate_cluster="a", instance="a1", side="peer"}'
        values: 8640000 1728000 432000
      - series: 'quorate_tls_certificate_expiry_timestamp_seconds{quorate_cluster="a", instance="a1", side="client"}'
        values: 8640000x2
      - series: 'quorate_tls_certificate_expiry_timestamp_seconds{quorate_cluster="b", instance="b1", side="client"}'
        values: 8640000x2
    alert_rule_test:
      - {alertname: QuorateCertificateExpiring, eval_time: 0m}
      - alertname: QuorateCertificateExpiring
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: A certificate of a1 has less than 30 days left.
              runbook_url: docs/operations/RUNBOOKS.md#quoratecertificateexpiring
      - {alertname: QuorateCertificateExpiryImminent, eval_time: 1m}
      - alertname: QuorateCertificateExpiryImminent
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: A certificate of a1 has less than 7 days left.
              runbook_url: docs/operations/RUNBOOKS.md#quoratecertificateexpiryimminent

  - name: the CA has 50 days left, compared with 100
    interval: 1m
    input_series:
      - series: 'quorate_tls_ca_expiry_timestamp_seconds{quorate_cluster="a", instance="a1", side="peer"}'
        values: 4320000x1
      - series: 'quorate_tls_ca_expiry_timestamp_seconds{quorate_cluster="b", instance="b1", side="peer"}'
        values: 8640000x1
    alert_rule_test:
      - alertname: QuorateCAExpiring
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a}
            exp_annotations:
              summary: A CA that a trusts has less than 60 days left.
              runbook_url: docs/operations/RUNBOOKS.md#quoratecaexpiring

  - name: a renewed certificate is unusable
    interval: 1m
    input_series:
      - series: 'quorate_tls_reload_failures_total{quorate_cluster="a", instance="a1", side="client"}'
        values: 0x4 1x5
      - {series: 'quorate_tls_reload_failures_total{quorate_cluster="a", instance="a1", side="peer"}', values: 0x4 1x5}
      - {series: 'quorate_tls_reload_failures_total{quorate_cluster="b", instance="b1", side="peer"}', values: 3x10}
    alert_rule_test:
      - alertname: QuorateCertificateReloadFailed
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: a1 could not load a changed TLS file in the last hour.
              runbook_url: docs/operations/RUNBOOKS.md#quoratecertificatereloadfailed

  - name: one audit log is unwritable and another drops records
    interval: 1m
    input_series:
      - {series: 'quorate_audit_failing{quorate_cluster="a", instance="a1"}', values: 1x5}
      - {series: 'quorate_audit_lost_total{quorate_cluster="a", instance="a2"}', values: 0+7x5}
      - {series: 'quorate_audit_failing{quorate_cluster="b", instance="b1"}', values: 0x5}
      - {series: 'quorate_audit_lost_total{quorate_cluster="b", instance="b1"}', values: 7x5}
    alert_rule_test:
      - alertname: QuorateAuditLogFailing
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a1}
            exp_annotations:
              summary: a1 cannot write its audit log or is dropping records.
              runbook_url: docs/operations/RUNBOOKS.md#quorateauditlogfailing
          - exp_labels: {severity: warning, quorate_cluster: a, instance: a2}
            exp_annotations:
              summary: a2 cannot write its audit log or is dropping records.
              runbook_url: docs/operations/RUNBOOKS.md#quorateauditlogfailing

  - name: service discovery drops a whole cluster, compared with one member
    interval: 1m
    input_series:
      - {series: 'up{quorate_cluster="a", instance="a1"}', values: 1x4 stale}
      - {series: 'up{quorate_cluster="b", instance="b1"}', values: 1x4 stale}
      - {series: 'up{quorate_cluster="b", instance="b2"}', values: 1x10}
    alert_rule_test:
      - {alertname: QuorateTargetsMissing, eval_time: 7m}
      - alertname: QuorateTargetsMissing
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, quorate_cluster: a}
            exp_annotations:
              summary: Every scrape target of a has disappeared.
              runbook_url: docs/operations/RUNBOOKS.md#quoratetargetsmissing

  - name: a job lacks the cluster label
    interval: 1m
    input_series:
      - {series: 'quorate_build_info{job="forgotten"}', values: 1x5}
      - {series: 'quorate_build_info{quorate_cluster="b", instance="b1", job="quorate"}', values: 1x5}
    alert_rule_test:
      - alertname: QuorateClusterLabelMissing
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: forgotten}
            exp_annotations:
              summary: Job forgotten scrapes members without a quorate_cluster label, so other alerts miss them.
              runbook_url: docs/operations/RUNBOOKS.md#quorateclusterlabelmissing
