# Named keyspaces. The other files cover the default keyspace and the members.
# Use only the metrics that every replica exports: see "Named keyspaces" in docs/operations/MONITORING.md.
groups:
  # The alert fires within 25 s: 5 s to the next scrape, 5 s for it to time out, 5 s to the next evaluation, and `for`.
  - name: quorate-keyspaces-commit
    interval: 5s
    rules:
      # A leader reports has_leader only while a quorum responds. The catalog's series covers a keyspace whose replicas
      # are all down.
      - alert: QuorateKeyspaceCannotCommit
        expr: |
          count by (quorate_cluster, keyspace) (
            quorate_keyspace_replicas{quorate_cluster!=""} or quorate_keyspace_is_serving{quorate_cluster!=""} == 1
          )
          unless on (quorate_cluster, keyspace) (
            quorate_keyspace_is_leader * quorate_keyspace_has_leader * quorate_keyspace_is_serving == 1
            unless quorate_keyspace_is_stalled == 1
          )
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} cannot commit writes."
          runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacecannotcommit
      # The metric already waits for 10 s. This rule covers the default keyspace too.
      - alert: QuorateReplicaStalled
        expr: |
          quorate_keyspace_is_stalled{quorate_cluster!=""} == 1
          or label_replace(quorate_is_stalled{quorate_cluster!=""} == 1, "keyspace", "default", "", "")
        labels: {severity: warning}
        annotations:
          summary: "The replica of {{ $labels.keyspace }} on {{ $labels.instance }} makes no progress."
          runbook_url: docs/operations/RUNBOOKS.md#quoratereplicastalled

  - name: quorate-keyspaces
    rules:
      # These two rules cover the default keyspace too.
      - alert: QuorateSplitBrain
        expr: |
          max by (quorate_cluster, keyspace) (
            quorate_keyspace_split_brain{quorate_cluster!=""}
            or label_replace(quorate_split_brain{quorate_cluster!=""}, "keyspace", "default", "", "")
          ) > 0
        labels: {severity: critical}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} has a split brain."
          runbook_url: docs/operations/RUNBOOKS.md#quoratesplitbrain
      - alert: QuorateTrashNotEmpty
        expr: max by (quorate_cluster) (quorate_trash_entries{quorate_cluster!=""}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The trash of {{ $labels.quorate_cluster }} may hold writes that are not served."
          runbook_url: docs/operations/RUNBOOKS.md#quoratetrashnotempty
      # These two rules report the verdict of `quorate check health`, so a new kind of finding needs no rule. They leave
      # out certificates, whose own alerts allow for short-lived ones.
      - alert: QuorateHealthCritical
        expr: |
          max by (quorate_cluster, check) (
            quorate_health_findings{quorate_cluster!="", severity="critical", check!="certificate"}
          ) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The health check of {{ $labels.quorate_cluster }} has a critical finding of the kind {{ $labels.check }}."
          runbook_url: docs/operations/RUNBOOKS.md#quoratehealthcritical
      # The other checks that are left out have alerts with the same conditions.
      - alert: QuorateHealthFinding
        expr: |
          max by (quorate_cluster, check) (max_over_time(quorate_health_findings{quorate_cluster!="", severity!="ok",
            check!~"quorum|alarm|certificate|split_brain|trash"}[2m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The health check of {{ $labels.quorate_cluster }} has a finding of the kind {{ $labels.check }}."
          runbook_url: docs/operations/RUNBOOKS.md#quoratehealthfinding
      - alert: QuorateKeyspaceNoLeader
        expr: max by (quorate_cluster, keyspace) (quorate_keyspace_has_leader{quorate_cluster!=""}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} has no leader."
          runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacenoleader
      - alert: QuorateKeyspaceAlarm
        expr: max by (quorate_cluster, keyspace) (quorate_keyspace_alarms{quorate_cluster!=""}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} has an active alarm."
          runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacealarm
      - alert: QuorateKeyspaceQuotaNearlyFull
        expr: |
          max by (quorate_cluster, keyspace) (
            quorate_keyspace_size_bytes{quorate_cluster!=""} / (quorate_keyspace_quota_bytes > 0)
          ) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} uses {{ $value | humanizePercentage }} of its quota."
          runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacequotanearlyfull
      - alert: QuorateKeyspaceBackupLagging
        expr: max by (quorate_cluster, keyspace) (quorate_keyspace_backup_lag_seconds{quorate_cluster!=""}) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup of keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} is {{ $value | humanizeDuration }} behind."
          runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacebackuplagging
      - alert: QuorateKeyspaceReplicasMissing
        expr: |
          max by (quorate_cluster, keyspace) (quorate_keyspace_replicas{quorate_cluster!=""})
          - sum by (quorate_cluster, keyspace) (quorate_keyspace_is_serving * quorate_keyspace_has_leader) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} is missing {{ $value }} of its replicas."
          runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacereplicasmissing
      - alert: QuorateKeyspaceReplicaNotServing
        expr: quorate_keyspace_is_serving{quorate_cluster!=""} * quorate_keyspace_has_leader == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The replica of {{ $labels.keyspace }} on {{ $labels.instance }} has not served for 15 minutes."
          runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacereplicanotserving
      - alert: QuorateKeyspaceReplicaLagging
        expr: |
          quorate_keyspace_applied_index{quorate_cluster!=""}
          < on (quorate_cluster, keyspace) group_left
          max by (quorate_cluster, keyspace) (quorate_keyspace_applied_index offset 2m)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The replica of {{ $labels.keyspace }} on {{ $labels.instance }} is more than 2 minutes behind."
          runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacereplicalagging
      - alert: QuorateKeyspaceFrequentLeaderChanges
        expr: |
          max by (quorate_cluster, keyspace) (
            increase(quorate_keyspace_leader_changes_total{quorate_cluster!=""}[15m])
          ) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} changed leader more than 4 times in 15 minutes."
          runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacefrequentleaderchanges
      - alert: QuorateKeyspaceQuotaFillingUp
        expr: |
          max by (quorate_cluster, keyspace) (
            quorate_keyspace_size_bytes{quorate_cluster!=""} / (quorate_keyspace_quota_bytes > 0) > 0.4
            and predict_linear(quorate_keyspace_size_bytes[2h], 4 * 3600) > quorate_keyspace_quota_bytes
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} will reach its quota within 4 hours."
          runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacequotafillingup
      - alert: QuorateKeyspaceCorruptionDetected
        expr: |
          increase(quorate_keyspace_corruption_found_total{quorate_cluster!=""}[1h]) > 0
          or max_over_time(quorate_keyspace_out_of_service{quorate_cluster!=""}[1h]) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} detected corruption in keyspace {{ $labels.keyspace }} in the last hour."
          runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacecorruptiondetected
