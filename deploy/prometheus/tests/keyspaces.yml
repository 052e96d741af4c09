# Keyspace `orders` of cluster `a` has the fault. The others are controls that must neither alert nor mask it.
# A check without `exp_alerts` expects silence.
rule_files: [../rules/quorate-keyspaces.yml]
evaluation_interval: 1m

tests:
  - name: no replica has a leader, compared with one isolated replica
    interval: 1m
    input_series:
      - {series: 'quorate_keyspace_has_leader{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 1 0x3}
      - {series: 'quorate_keyspace_has_leader{quorate_cluster="a", keyspace="orders", instance="a2"}', values: 1 0x3}
      - {series: 'quorate_keyspace_has_leader{quorate_cluster="a", keyspace="users", instance="a1"}', values: 0x4}
      - {series: 'quorate_keyspace_has_leader{quorate_cluster="a", keyspace="users", instance="a2"}', values: 1x4}
      - {series: 'quorate_keyspace_has_leader{quorate_cluster="b", keyspace="orders", instance="b1"}', values: 1x4}
    alert_rule_test:
      - {alertname: QuorateKeyspaceNoLeader, eval_time: 1m}
      - alertname: QuorateKeyspaceNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, quorate_cluster: a, keyspace: orders}
            exp_annotations:
              summary: Keyspace orders of a has no leader.
              runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacenoleader

  - name: an alarm stays, compared with one that clears
    interval: 1m
    input_series:
      - {series: 'quorate_keyspace_alarms{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 0 1x3}
      - {series: 'quorate_keyspace_alarms{quorate_cluster="a", keyspace="orders", instance="a2"}', values: 0 1x3}
      - {series: 'quorate_keyspace_alarms{quorate_cluster="a", keyspace="users", instance="a1"}', values: 0 1 0x2}
    alert_rule_test:
      - {alertname: QuorateKeyspaceAlarm, eval_time: 1m}
      - alertname: QuorateKeyspaceAlarm
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, quorate_cluster: a, keyspace: orders}
            exp_annotations:
              summary: Keyspace orders of a has an active alarm.
              runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacealarm

  - name: one replica nears its quota, compared with a keyspace that has none
    interval: 1m
    input_series:
      - {series: 'quorate_keyspace_size_bytes{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 90x6}
      - {series: 'quorate_keyspace_quota_bytes{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 100x6}
      - {series: 'quorate_keyspace_size_bytes{quorate_cluster="a", keyspace="orders", instance="a2"}', values: 50x6}
      - {series: 'quorate_keyspace_quota_bytes{quorate_cluster="a", keyspace="orders", instance="a2"}', values: 100x6}
      - {series: 'quorate_keyspace_size_bytes{quorate_cluster="a", keyspace="users", instance="a1"}', values: 90x6}
      - {series: 'quorate_keyspace_quota_bytes{quorate_cluster="a", keyspace="users", instance="a1"}', values: 0x6}
    alert_rule_test:
      - {alertname: QuorateKeyspaceQuotaNearlyFull, eval_time: 4m}
      - alertname: QuorateKeyspaceQuotaNearlyFull
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, keyspace: orders}
            exp_annotations:
              summary: Keyspace orders of a uses 90% of its quota.
              runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacequotanearlyfull

  - name: the store is down across a leader change, compared with a short outage
    interval: 1m
    input_series:
      - {series: 'quorate_keyspace_backup_lag_seconds{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 0 60 120 180 240 0x6}
      - {series: 'quorate_keyspace_backup_lag_seconds{quorate_cluster="a", keyspace="orders", instance="a2"}', values: 0x4 300+60x4 0}
      - {series: 'quorate_keyspace_backup_lag_seconds{quorate_cluster="a", keyspace="users", instance="a1"}', values: 0 60 120 180 1x6}
    alert_rule_test:
      - {alertname: QuorateKeyspaceBackupLagging, eval_time: 6m}
      - alertname: QuorateKeyspaceBackupLagging
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, keyspace: orders}
            exp_annotations:
              summary: The backup of keyspace orders of a is 7m 0s behind.
              runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacebackuplagging

  - name: one replica is down and one has failed, compared with a restart
    interval: 1m
    input_series:
      - {series: 'quorate_keyspace_replicas{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 3x16}
      - {series: 'quorate_keyspace_replicas{quorate_cluster="a", keyspace="users", instance="a1"}', values: 1x16}
      - {series: 'quorate_keyspace_is_serving{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 1x16}
      - {series: 'quorate_keyspace_has_leader{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 1x16}
      - {series: 'quorate_keyspace_is_serving{quorate_cluster="a", keyspace="orders", instance="a2"}', values: 0x16}
      - {series: 'quorate_keyspace_has_leader{quorate_cluster="a", keyspace="orders", instance="a2"}', values: 0x16}
      - {series: 'quorate_keyspace_is_serving{quorate_cluster="a", keyspace="users", instance="a1"}', values: 0 0 1x14}
      - {series: 'quorate_keyspace_has_leader{quorate_cluster="a", keyspace="users", instance="a1"}', values: 1x16}
    alert_rule_test:
      - {alertname: QuorateKeyspaceReplicasMissing, eval_time: 4m}
      - alertname: QuorateKeyspaceReplicasMissing
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, keyspace: orders}
            exp_annotations:
              summary: Keyspace orders of a is missing 2 of its replicas.
              runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacereplicasmissing

  - name: a replica does not start, compared with one that does
    interval: 1m
    input_series:
      - {series: 'quorate_keyspace_is_serving{quorate_cluster="a", keyspace="orders", instance="a2"}', values: 0x16}
      - {series: 'quorate_keyspace_has_leader{quorate_cluster="a", keyspace="orders", instance="a2"}', values: 0x16}
      - {series: 'quorate_keyspace_is_serving{quorate_cluster="a", keyspace="users", instance="a1"}', values: 0 0 1x14}
      - {series: 'quorate_keyspace_has_leader{quorate_cluster="a", keyspace="users", instance="a1"}', values: 1x16}
    alert_rule_test:
      - {alertname: QuorateKeyspaceReplicaNotServing, eval_time: 14m}
      - alertname: QuorateKeyspaceReplicaNotServing
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, keyspace: orders, instance: a2}
            exp_annotations:
              summary: The replica of orders on a2 has not served for 15 minutes.
              runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacereplicanotserving

  - name: a replica stops applying, compared with an idle keyspace
    interval: 1m
    input_series:
      - {series: 'quorate_keyspace_applied_index{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 10+10x9}
      - {series: 'quorate_keyspace_applied_index{quorate_cluster="a", keyspace="orders", instance="a2"}', values: 10x9}
      - {series: 'quorate_keyspace_applied_index{quorate_cluster="a", keyspace="users", instance="a1"}', values: 5x9}
    alert_rule_test:
      - {alertname: QuorateKeyspaceReplicaLagging, eval_time: 7m}
      - alertname: QuorateKeyspaceReplicaLagging
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, keyspace: orders, instance: a2}
            exp_annotations:
              summary: The replica of orders on a2 is more than 2 minutes behind.
              runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacereplicalagging

  - name: the leader keeps changing, compared with a rolling restart
    interval: 1m
    input_series:
      - {series: 'quorate_keyspace_leader_changes_total{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 0+1x15}
      - {series: 'quorate_keyspace_leader_changes_total{quorate_cluster="a", keyspace="users", instance="a1"}', values: 0 1 2 3x12}
    alert_rule_test:
      - {alertname: QuorateKeyspaceFrequentLeaderChanges, eval_time: 8m}
      - alertname: QuorateKeyspaceFrequentLeaderChanges
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, keyspace: orders}
            exp_annotations:
              summary: Keyspace orders of a changed leader more than 4 times in 15 minutes.
              runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacefrequentleaderchanges

  - name: a keyspace grows towards its quota, compared with a steady one
    interval: 1m
    input_series:
      - {series: 'quorate_keyspace_size_bytes{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 500+5x20}
      - {series: 'quorate_keyspace_quota_bytes{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 1000x20}
      - {series: 'quorate_keyspace_size_bytes{quorate_cluster="a", keyspace="users", instance="a1"}', values: 700x20}
      - {series: 'quorate_keyspace_quota_bytes{quorate_cluster="a", keyspace="users", instance="a1"}', values: 1000x20}
    alert_rule_test:
      - {alertname: QuorateKeyspaceQuotaFillingUp, eval_time: 14m}
      - alertname: QuorateKeyspaceQuotaFillingUp
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, keyspace: orders}
            exp_annotations:
              summary: Keyspace orders of a will reach its quota within 4 hours.
              runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacequotafillingup

  - name: a leader finds a mismatch and a replica is quarantined, compared with an old mismatch
    interval: 1m
    input_series:
      - {series: 'quorate_keyspace_corruption_found_total{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 0 0 1 1}
      - {series: 'quorate_keyspace_out_of_service{quorate_cluster="a", keyspace="orders", instance="a2"}', values: 0 0 1 stale}
      - {series: 'quorate_keyspace_corruption_found_total{quorate_cluster="a", keyspace="users", instance="a1"}', values: 1x3}
      - {series: 'quorate_keyspace_out_of_service{quorate_cluster="a", keyspace="users", instance="a1"}', values: 0x3}
    alert_rule_test:
      - {alertname: QuorateKeyspaceCorruptionDetected, eval_time: 1m}
      - alertname: QuorateKeyspaceCorruptionDetected
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, keyspace: orders, instance: a1}
            exp_annotations:
              summary: a1 detected corruption in keyspace orders in the last hour.
              runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacecorruptiondetected
          - exp_labels: {severity: warning, quorate_cluster: a, keyspace: orders, instance: a2}
            exp_annotations:
              summary: a2 detected corruption in keyspace orders in the last hour.
              runbook_url: docs/operations/RUNBOOKS.md#quoratekeyspacecorruptiondetected

  - name: one member reports a split brain, and keeps the losing side in its trash
    interval: 1m
    input_series:
      - {series: 'quorate_keyspace_split_brain{quorate_cluster="a", keyspace="orders", instance="a1"}', values: 0 1 0x6}
      - {series: 'quorate_keyspace_split_brain{quorate_cluster="a", keyspace="orders", instance="a2"}', values: 0x8}
      - {series: 'quorate_trash_entries{quorate_cluster="a", instance="a1"}', values: 0 0 1x6}
      - {series: 'quorate_trash_entries{quorate_cluster="b", instance="b1"}', values: 0x8}
    alert_rule_test:
      - alertname: QuorateSplitBrain
        eval_time: 1m
        exp_alerts:
          - exp_labels: {severity: critical, quorate_cluster: a, keyspace: orders}
            exp_annotations:
              summary: Keyspace orders of a has a split brain.
              runbook_url: docs/operations/RUNBOOKS.md#quoratesplitbrain
      - {alertname: QuorateSplitBrain, eval_time: 2m}
      - {alertname: QuorateTrashNotEmpty, eval_time: 6m}
      - alertname: QuorateTrashNotEmpty
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a}
            exp_annotations:
              summary: The trash of a may hold writes that are not served.
              runbook_url: docs/operations/RUNBOOKS.md#quoratetrashnotempty

  - name: a finding without an alert of its own fires, also across a change of leader
    interval: 1m
    input_series:
      - series: 'quorate_health_findings{quorate_cluster="a", instance="a1", check="tls", severity="warning"}'
        values: 1x10 stale
      - series: 'quorate_health_findings{quorate_cluster="a", instance="a2", check="tls", severity="warning"}'
        values: _x12 1x20
      - series: 'quorate_health_findings{quorate_cluster="a", instance="a1", check="trash", severity="warning"}'
        values: 1x32
      - series: 'quorate_health_findings{quorate_cluster="a", instance="a1", check="report", severity="ok"}'
        values: 1x32
    alert_rule_test:
      - {alertname: QuorateHealthFinding, eval_time: 29m}
      - alertname: QuorateHealthFinding
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, check: tls}
            exp_annotations:
              summary: The health check of a has a finding of the kind tls.
              runbook_url: docs/operations/RUNBOOKS.md#quoratehealthfinding

  - name: the verdict of the health check, compared with an election and a short-lived certificate
    interval: 1m
    input_series:
      - series: 'quorate_health_findings{quorate_cluster="a", instance="a1", check="backup", severity="critical"}'
        values: 1x3 stale
      - series: 'quorate_health_findings{quorate_cluster="a", instance="a1", check="keyspace", severity="critical"}'
        values: _ 1 stale
      - series: 'quorate_health_findings{quorate_cluster="a", instance="a1", check="certificate", severity="critical"}'
        values: 1x32
      - series: 'quorate_health_findings{quorate_cluster="a", instance="a1", check="disk", severity="warning"}'
        values: 1x32
    alert_rule_test:
      - {alertname: QuorateHealthCritical, eval_time: 1m}
      - alertname: QuorateHealthCritical
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, quorate_cluster: a, check: backup}
            exp_annotations:
              summary: The health check of a has a critical finding of the kind backup.
              runbook_url: docs/operations/RUNBOOKS.md#quoratehealthcritical
      - alertname: QuorateHealthFinding
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, quorate_cluster: a, check: disk}
            exp_annotations:
              summary: The health check of a has a finding of the kind disk.
              runbook_url: docs/operations/RUNBOOKS.md#quoratehealthfinding
