# Sends one notification per cluster and alert. Replace the webhook with your own receiver.
route:
  receiver: default
  group_by: [quorate_cluster, alertname]
  group_wait: 30s
  group_interval: 1m
  routes:
    - matchers: [alertname = QuorateKeyspaceCannotCommit]
      group_wait: 0s

receivers:
  - name: default
    webhook_configs:
      - url: http://127.0.0.1:5001/

inhibit_rules:
  # A more specific alert has already paged.
  - source_matchers: [severity = critical, alertname != QuorateHealthCritical]
    target_matchers: [alertname = QuorateHealthCritical]
    equal: [quorate_cluster]
  # QuorateMemberDown still notifies, because it names the members to restart.
  - source_matchers: [alertname = QuorateNoQuorum]
    target_matchers: ['alertname =~ "Quorate(VotersMissing|SLOBurnFast|SLOBurnSlow|TrafficAnomaly|BackupInactive)"']
    equal: [quorate_cluster]
  - source_matchers: [alertname = QuorateKeyspaceCannotCommit]
    target_matchers: ['alertname =~ "QuorateKeyspace(NoLeader|ReplicasMissing)"']
    equal: [quorate_cluster, keyspace]
  - source_matchers: [alertname = QuorateSLOBurnFast]
    target_matchers: [alertname = QuorateSLOBurnSlow]
    equal: [quorate_cluster, slo]
  - source_matchers: [alertname = QuorateCertificateExpiryImminent]
    target_matchers: [alertname = QuorateCertificateExpiring]
    equal: [quorate_cluster, instance]
