# Continuous backup. Only members with --backup-url export these series, and only the leader uploads.
groups:
  - name: quorate-backup
    rules:
      - alert: QuorateBackupLagging
        expr: max by (quorate_cluster) (quorate_backup_lag_seconds{quorate_cluster!=""}) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.quorate_cluster }} is {{ $value | humanizeDuration }} behind."
          runbook_url: docs/operations/RUNBOOKS.md#quoratebackuplagging
      # A leader without --backup-url reports no lag, so this is the only sign of it.
      - alert: QuorateBackupInactive
        expr: max by (quorate_cluster) (quorate_backup_active{quorate_cluster!=""}) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No member of {{ $labels.quorate_cluster }} is uploading backups."
          runbook_url: docs/operations/RUNBOOKS.md#quoratebackupinactive
      - alert: QuorateBackupGap
        expr: |
          sum by (quorate_cluster) (
            increase(quorate_backup_gaps_total{quorate_cluster!=""}[1h])
            or increase(quorate_keyspace_backup_gaps_total{quorate_cluster!=""}[1h])
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.quorate_cluster }} skipped writes in the last hour."
          runbook_url: docs/operations/RUNBOOKS.md#quoratebackupgap
      # The threshold is twice the default --backup-base-interval. An idle cluster needs no new base, but it needs a
      # first one, before which the timestamp is 0. The leader checks whether a base is due at least once an hour.
      - alert: QuorateBackupBaseOld
        expr: |
          (
            max by (quorate_cluster) (quorate_backup_last_base_timestamp_seconds{quorate_cluster!=""})
            < time() - 48 * 3600
            and on (quorate_cluster) changes(etcd_server_proposals_applied_total{quorate_cluster!=""}[24h]) > 0
          )
          or max by (quorate_cluster) (quorate_backup_last_base_timestamp_seconds{quorate_cluster!=""}) == 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.quorate_cluster }} has no base snapshot from the last 48 hours."
          runbook_url: docs/operations/RUNBOOKS.md#quoratebackupbaseold
      # Each member uploads with its own key. The delay leaves time for the rolling restart of a rotation.
      - alert: QuorateBackupKeysDiffer
        expr: |
          count by (quorate_cluster) (
            count by (quorate_cluster, key_id) (quorate_encryption_enabled{quorate_cluster!=""} == 1)
          ) > 1
          and on (quorate_cluster) quorate_backup_active{quorate_cluster!=""}
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The members of {{ $labels.quorate_cluster }} encrypt the backup with {{ $value }} different keys."
          runbook_url: docs/operations/RUNBOOKS.md#quoratebackupkeysdiffer
