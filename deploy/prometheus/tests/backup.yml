# Cluster `a` has the fault. Cluster `b` is a control that must neither alert nor mask it.
# A check without `exp_alerts` expects silence.
rule_files: [../rules/quorate-backup.yml]
evaluation_interval: 1m

tests:
  - name: the store is down across a leader change, compared with a short outage
    interval: 1m
    input_series:
      - {series: 'quorate_backup_lag_seconds{quorate_cluster="a", instance="a1"}', values: 0 60 120 180 240 0x6}
      - {series: 'quorate_backup_lag_seconds{quorate_cluster="a", instance="a2"}', values: 0x4 300+60x4 0}
      - {series: 'quorate_backup_lag_seconds{quorate_cluster="b", instance="b1"}', values: 0 60 120 180 1x6}
    alert_rule_test:
      - {alertname: QuorateBackupLagging, eval_time: 6m}
      - alertname: QuorateBackupLagging
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a}
            exp_annotations:
              summary: The backup of a is 7m 0s behind.
              runbook_url: docs/operations/RUNBOOKS.md#quoratebackuplagging
      - {alertname: QuorateBackupLagging, eval_time: 10m}

  - name: leadership moves to a member without a backup URL, compared with one that has it
    interval: 1m
    input_series:
      - {series: 'quorate_backup_active{quorate_cluster="a", instance="a1"}', values: 1x2 0x7}
      - {series: 'quorate_backup_active{quorate_cluster="a", instance="a2"}', values: 0x10}
      - {series: 'quorate_backup_active{quorate_cluster="b", instance="b1"}', values: 1x2 0x7}
      - {series: 'quorate_backup_active{quorate_cluster="b", instance="b2"}', values: 0x3 1x6}
    alert_rule_test:
      - {alertname: QuorateBackupInactive, eval_time: 7m}
      - alertname: QuorateBackupInactive
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a}
            exp_annotations:
              summary: No member of a is uploading backups.
              runbook_url: docs/operations/RUNBOOKS.md#quoratebackupinactive

  - name: a new gap, compared with an old one and a restart
    interval: 1m
    input_series:
      - {series: 'quorate_backup_gaps_total{quorate_cluster="a", instance="a1"}', values: 0x4 1x70}
      - {series: 'quorate_backup_gaps_total{quorate_cluster="a", instance="a2"}', values: 0x75}
      - {series: 'quorate_backup_gaps_total{quorate_cluster="b", instance="b1"}', values: 2x4 0x70}
    alert_rule_test:
      - {alertname: QuorateBackupGap, eval_time: 4m}
      - alertname: QuorateBackupGap
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a}
            exp_annotations:
              summary: The backup of a skipped writes in the last hour.
              runbook_url: docs/operations/RUNBOOKS.md#quoratebackupgap
      - {alertname: QuorateBackupGap, eval_time: 70m}

  - name: a gap in a named keyspace
    interval: 1m
    input_series:
      - {series: 'quorate_backup_gaps_total{quorate_cluster="a", instance="a1"}', values: 0x9}
      - {series: 'quorate_keyspace_backup_gaps_total{quorate_cluster="a", instance="a1", keyspace="k"}', values: 0x4 1x4}
    alert_rule_test:
      - alertname: QuorateBackupGap
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a}
            exp_annotations:
              summary: The backup of a skipped writes in the last hour.
              runbook_url: docs/operations/RUNBOOKS.md#quoratebackupgap

  - name: base snapshots stop, compared with daily ones and an idle cluster
    interval: 5m
    input_series:
      - series: 'quorate_backup_last_base_timestamp_seconds{quorate_cluster="a", instance="a1"}'
        values: 1x610
      - series: 'quorate_backup_last_base_timestamp_seconds{quorate_cluster="a", instance="a2"}'
        values: 0x610
      - series: 'etcd_server_proposals_applied_total{quorate_cluster="a", instance="a1"}'
        values: 1+1x610
      - series: 'quorate_backup_last_base_timestamp_seconds{quorate_cluster="b", instance="b1"}'
        values: 1x287 86400x287 172800x34
      - series: 'etcd_server_proposals_applied_total{quorate_cluster="b", instance="b1"}'
        values: 1+1x610
      - series: 'quorate_backup_last_base_timestamp_seconds{quorate_cluster="c", instance="c1"}'
        values: 1x610
      - series: 'etcd_server_proposals_applied_total{quorate_cluster="c", instance="c1"}'
        values: 7x610
    alert_rule_test:
      - {alertname: QuorateBackupBaseOld, eval_time: 50h}
      - alertname: QuorateBackupBaseOld
        eval_time: 50h5m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a}
            exp_annotations:
              summary: The backup of a has no base snapshot from the last 48 hours.
              runbook_url: docs/operations/RUNBOOKS.md#quoratebackupbaseold

  - name: the first base snapshot never arrives, compared with a slow one
    interval: 5m
    input_series:
      - series: 'quorate_backup_last_base_timestamp_seconds{quorate_cluster="a", instance="a1"}'
        values: 0x24
      - series: 'quorate_backup_last_base_timestamp_seconds{quorate_cluster="b", instance="b1"}'
        values: 0x12 3600x11
    alert_rule_test:
      - alertname: QuorateBackupBaseOld
        eval_time: 2h
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a}
            exp_annotations:
              summary: The backup of a has no base snapshot from the last 48 hours.
              runbook_url: docs/operations/RUNBOOKS.md#quoratebackupbaseold

  - name: a member has another key, compared with a rotation and a cluster without a backup
    interval: 5m
    input_series:
      - series: 'quorate_encryption_enabled{quorate_cluster="a", instance="a1", key_id="k1"}'
        values: 1x7
      - series: 'quorate_encryption_enabled{quorate_cluster="a", instance="a2", key_id="k2"}'
        values: 1x7
      - series: 'quorate_encryption_enabled{quorate_cluster="b", instance="b1", key_id="k1"}'
        values: 1x3 stale
      - series: 'quorate_encryption_enabled{quorate_cluster="b", instance="b2", key_id="k2"}'
        values: 1x7
      - series: 'quorate_encryption_enabled{quorate_cluster="c", instance="c1", key_id="k1"}'
        values: 1x7
      - series: 'quorate_encryption_enabled{quorate_cluster="c", instance="c2", key_id="k2"}'
        values: 1x7
      - series: 'quorate_backup_active{quorate_cluster="a", instance="a1"}'
        values: 1x7
      - series: 'quorate_backup_active{quorate_cluster="b", instance="b1"}'
        values: 1x7
    alert_rule_test:
      - {alertname: QuorateBackupKeysDiffer, eval_time: 25m}
      - alertname: QuorateBackupKeysDiffer
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a}
            exp_annotations:
              summary: The members of a encrypt the backup with 2 different keys.
              runbook_url: docs/operations/RUNBOOKS.md#quoratebackupkeysdiffer
