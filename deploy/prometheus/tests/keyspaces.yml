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
              runbook_url: docs/RUNBOOKS.md#quoratekeyspacenoleader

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
              runbook_url: docs/RUNBOOKS.md#quoratekeyspacealarm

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
              runbook_url: docs/RUNBOOKS.md#quoratekeyspacequotanearlyfull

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
              runbook_url: docs/RUNBOOKS.md#quoratekeyspacebackuplagging
