# Quorum, members, storage and certificates. The `quorate_cluster` matcher keeps etcd's own series out.
groups:
  - name: quorate-quorum
    rules:
      - record: quorate_cluster:voters:max
        expr: max by (quorate_cluster) (quorate_voters{quorate_cluster!=""})
      - record: quorate_cluster:healthy_voters:sum
        expr: sum by (quorate_cluster) (etcd_server_has_leader{quorate_cluster!=""} * (1 - etcd_server_is_learner))

      # Based on `up`, because members that are down or starting export no etcd_server_has_leader.
      - alert: QuorateNoQuorum
        expr: |
          count by (quorate_cluster) (up{quorate_cluster!=""})
          unless on (quorate_cluster) etcd_server_has_leader == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No reachable member of {{ $labels.quorate_cluster }} has a leader."
          runbook_url: docs/operations/RUNBOOKS.md#quoratenoquorum
      - alert: QuorateVotersMissing
        expr: quorate_cluster:voters:max - quorate_cluster:healthy_voters:sum > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.quorate_cluster }} is missing {{ $value }} of its voters."
          runbook_url: docs/operations/RUNBOOKS.md#quoratevotersmissing
      - alert: QuorateFrequentLeaderChanges
        expr: max by (quorate_cluster) (increase(etcd_server_leader_changes_seen_total{quorate_cluster!=""}[15m])) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.quorate_cluster }} changed leader more than 4 times in 15 minutes."
          runbook_url: docs/operations/RUNBOOKS.md#quoratefrequentleaderchanges

  - name: quorate-members
    rules:
      - record: instance:quorate_peer_round_trip_seconds:p99_5m
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{quorate_cluster!=""}[5m]))

      - alert: QuorateMemberDown
        expr: up{quorate_cluster!=""} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook_url: docs/operations/RUNBOOKS.md#quoratememberdown
      - alert: QuorateMemberIsolated
        expr: etcd_server_has_leader{quorate_cluster!=""} == 0 and on (quorate_cluster) etcd_server_has_leader == 1
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no leader, but other members do."
          runbook_url: docs/operations/RUNBOOKS.md#quoratememberisolated
      - alert: QuorateMemberNotServing
        expr: quorate_starting{quorate_cluster!=""} == 1 or quorate_out_of_service{quorate_cluster!=""} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been starting or rebuilding for 15 minutes."
          runbook_url: docs/operations/RUNBOOKS.md#quoratemembernotserving
      - alert: QuorateMemberRestarting
        expr: changes(process_start_time_seconds{quorate_cluster!=""}[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times in 30 minutes."
          runbook_url: docs/operations/RUNBOOKS.md#quoratememberrestarting
      # Lag is measured in time. Members are scraped at different moments, so their indexes always differ under load.
      - alert: QuorateMemberLagging
        expr: |
          etcd_server_proposals_applied_total{quorate_cluster!=""}
          < on (quorate_cluster) group_left
          max by (quorate_cluster) (etcd_server_proposals_applied_total offset 2m)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is more than 2 minutes behind its cluster."
          runbook_url: docs/operations/RUNBOOKS.md#quoratememberlagging
      - alert: QuorateSlowPeerNetwork
        expr: instance:quorate_peer_round_trip_seconds:p99_5m > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 round trip from {{ $labels.instance }} to member {{ $labels.To }} is over 200 ms."
          runbook_url: docs/operations/RUNBOOKS.md#quorateslowpeernetwork

  - name: quorate-storage
    rules:
      - record: instance:quorate_wal_fsync_seconds:p99_5m
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{quorate_cluster!=""}[5m]))
      - record: instance:quorate_quota_used:ratio
        expr: etcd_mvcc_db_total_size_in_bytes{quorate_cluster!=""} / (etcd_server_quota_backend_bytes > 0)

      - alert: QuorateSlowFsync
        expr: instance:quorate_wal_fsync_seconds:p99_5m > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 WAL fsync on {{ $labels.instance }} is over 100 ms."
          runbook_url: docs/operations/RUNBOOKS.md#quorateslowfsync
      - alert: QuorateQuotaNearlyFull
        expr: instance:quorate_quota_used:ratio > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota."
          runbook_url: docs/operations/RUNBOOKS.md#quoratequotanearlyfull
      - alert: QuorateQuotaFillingUp
        expr: |
          instance:quorate_quota_used:ratio > 0.4
          and predict_linear(instance:quorate_quota_used:ratio[2h], 4 * 3600) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will reach its quota within 4 hours."
          runbook_url: docs/operations/RUNBOOKS.md#quoratequotafillingup
      # With a quota set, the disk can fill first.
      - alert: QuorateDiskNearlyFull
        expr: |
          quorate_disk_free_bytes{quorate_cluster!=""} / quorate_disk_total_bytes < 0.1
          or quorate_wal_disk_free_bytes{quorate_cluster!=""} / quorate_wal_disk_total_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free."
          runbook_url: docs/operations/RUNBOOKS.md#quoratedisknearlyfull
      - alert: QuorateNoSpaceAlarm
        expr: max by (quorate_cluster) (quorate_alarm_no_space{quorate_cluster!=""}) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.quorate_cluster }} has a NOSPACE alarm and rejects puts."
          runbook_url: docs/operations/RUNBOOKS.md#quoratenospacealarm
      - alert: QuorateCorruptAlarm
        expr: max by (quorate_cluster) (quorate_alarm_corrupt{quorate_cluster!=""}) == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.quorate_cluster }} has a CORRUPT alarm and rejects writes."
          runbook_url: docs/operations/RUNBOOKS.md#quoratecorruptalarm
      - alert: QuorateCorruptionDetected
        expr: |
          increase(quorate_scrub_faults_total{quorate_cluster!=""}[1h]) > 0
          or increase(quorate_corruption_found_total{quorate_cluster!=""}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} detected corruption in the last hour."
          runbook_url: docs/operations/RUNBOOKS.md#quoratecorruptiondetected

  - name: quorate-security
    rules:
      - record: instance:quorate_certificate_remaining_days:min
        expr: |
          min without (side) (quorate_tls_certificate_expiry_timestamp_seconds{quorate_cluster!=""} - time()) / 86400

      # Tools renew with a third of the lifetime left, so a short-lived certificate warns only in its last quarter, and
      # is critical in its last tenth.
      - alert: QuorateCertificateExpiring
        expr: |
          instance:quorate_certificate_remaining_days:min < 30 and min without (side) (
            (quorate_tls_certificate_expiry_timestamp_seconds{quorate_cluster!=""} - time()) / 86400 < 30
            unless (quorate_tls_certificate_expiry_timestamp_seconds - time()) * 4
              > quorate_tls_certificate_expiry_timestamp_seconds - quorate_tls_certificate_start_timestamp_seconds
          )
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} has less than 30 days left."
          runbook_url: docs/operations/RUNBOOKS.md#quoratecertificateexpiring
      - alert: QuorateCertificateExpiryImminent
        expr: |
          instance:quorate_certificate_remaining_days:min < 7 and min without (side) (
            (quorate_tls_certificate_expiry_timestamp_seconds{quorate_cluster!=""} - time()) / 86400 < 7
            unless (quorate_tls_certificate_expiry_timestamp_seconds - time()) * 10
              > quorate_tls_certificate_expiry_timestamp_seconds - quorate_tls_certificate_start_timestamp_seconds
          )
        labels: {severity: critical}
        annotations:
          summary: "A certificate of {{ $labels.instance }} has less than 7 days left."
          runbook_url: docs/operations/RUNBOOKS.md#quoratecertificateexpiryimminent
      - alert: QuorateCAExpiring
        expr: |
          min by (quorate_cluster) (
            quorate_tls_ca_expiry_timestamp_seconds{quorate_cluster!=""} - time() < 60 * 86400
            unless (quorate_tls_ca_expiry_timestamp_seconds - time()) * 4
              > quorate_tls_ca_expiry_timestamp_seconds - quorate_tls_ca_start_timestamp_seconds
          )
        labels: {severity: warning}
        annotations:
          summary: "A CA that {{ $labels.quorate_cluster }} trusts has less than 60 days left."
          runbook_url: docs/operations/RUNBOOKS.md#quoratecaexpiring
      - alert: QuorateCertificateReloadFailed
        expr: sum without (side) (increase(quorate_tls_reload_failures_total{quorate_cluster!=""}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} could not load a changed TLS file in the last hour."
          runbook_url: docs/operations/RUNBOOKS.md#quoratecertificatereloadfailed
      - alert: QuorateAuditLogFailing
        expr: |
          quorate_audit_failing{quorate_cluster!=""} == 1
          or increase(quorate_audit_lost_total{quorate_cluster!=""}[10m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log or is dropping records."
          runbook_url: docs/operations/RUNBOOKS.md#quorateauditlogfailing

  - name: quorate-scraping
    rules:
      # Service discovery drops dead targets, and then no other rule has a series to alert on.
      - alert: QuorateTargetsMissing
        expr: count by (quorate_cluster) (last_over_time(up{quorate_cluster!=""}[6h])) unless on (quorate_cluster) up
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Every scrape target of {{ $labels.quorate_cluster }} has disappeared."
          runbook_url: docs/operations/RUNBOOKS.md#quoratetargetsmissing
      - alert: QuorateClusterLabelMissing
        expr: count by (job) (quorate_build_info{quorate_cluster=""})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Job {{ $labels.job }} scrapes members without a quorate_cluster label, so other alerts miss them."
          runbook_url: docs/operations/RUNBOOKS.md#quorateclusterlabelmissing
