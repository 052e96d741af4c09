# Named keyspaces. Only members that hold a replica export these series. The other files cover the default keyspace.
groups:
  - name: quorate-keyspaces
    rules:
      - alert: QuorateKeyspaceNoLeader
        expr: max by (quorate_cluster, keyspace) (quorate_keyspace_has_leader{quorate_cluster!=""}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} has no leader."
          runbook_url: docs/RUNBOOKS.md#quoratekeyspacenoleader
      - alert: QuorateKeyspaceAlarm
        expr: max by (quorate_cluster, keyspace) (quorate_keyspace_alarms{quorate_cluster!=""}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} has an active alarm."
          runbook_url: docs/RUNBOOKS.md#quoratekeyspacealarm
      - alert: QuorateKeyspaceQuotaNearlyFull
        expr: |
          max by (quorate_cluster, keyspace) (
            quorate_keyspace_size_bytes{quorate_cluster!=""} / (quorate_keyspace_quota_bytes > 0)
          ) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} uses {{ $value | humanizePercentage }} of its quota."
          runbook_url: docs/RUNBOOKS.md#quoratekeyspacequotanearlyfull
      - alert: QuorateKeyspaceBackupLagging
        expr: max by (quorate_cluster, keyspace) (quorate_keyspace_backup_lag_seconds{quorate_cluster!=""}) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup of keyspace {{ $labels.keyspace }} of {{ $labels.quorate_cluster }} is {{ $value | humanizeDuration }} behind."
          runbook_url: docs/RUNBOOKS.md#quoratekeyspacebackuplagging
