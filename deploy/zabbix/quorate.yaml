zabbix_export:
  version: '6.0'
  groups:
    - uuid: 748ad4d098d447d492bb935c907f652f
      name: Templates/Databases
  templates:
    - uuid: b70c241e16b4409a84e74c9b5ef2cd1f
      template: Quorate by HTTP
      name: Quorate by HTTP
      description: Monitors one Quorate member through /metrics. Link it to every member's host.
      groups:
        - name: Templates/Databases
      macros:
        - macro: '{$QUORATE.SCHEME}'
          value: 'https'
          description: https or http.
        - macro: '{$QUORATE.PORT}'
          value: '2379'
          description: The client port, or that of --listen-metrics-urls.
        - macro: '{$QUORATE.TLS.CERT}'
          value: 'quorate-monitor.crt'
          description: Client certificate, in SSLCertLocation. Empty for none.
        - macro: '{$QUORATE.TLS.KEY}'
          value: 'quorate-monitor.key'
          description: Its key, in SSLKeyLocation. Empty for none.
        - macro: '{$QUORATE.INTERVAL}'
          value: '30s'
          description: Time between scrapes.
        - macro: '{$QUORATE.DOWN.TIME}'
          value: '3m'
          description: How long a member or peer may be unreachable. At least 30s.
        - macro: '{$QUORATE.NO_LEADER.TIME}'
          value: '1m'
          description: How long a member may be without a leader.
        - macro: '{$QUORATE.HEALTH.TIME}'
          value: '2m'
          description: How long the health check must report a problem. A keyspace is unavailable during each election.
        - macro: '{$QUORATE.LEADER_CHANGES.MAX}'
          value: '4'
          description: Leader changes in 15 minutes.
        - macro: '{$QUORATE.ERRORS.PERCENT.MAX}'
          value: '1'
          description: Failed KV requests over 5 minutes.
        - macro: '{$QUORATE.FSYNC.SECONDS.MAX}'
          value: '0.05'
          description: Mean WAL fsync time over 10 minutes.
        - macro: '{$QUORATE.FSYNC.UPTIME.MIN}'
          value: '15m'
          description: How long after a start the fsync time is ignored. Longer than the 10 minutes of its mean.
        - macro: '{$QUORATE.QUOTA.PERCENT.MAX}'
          value: '80'
          description: Database size as a share of the quota.
        - macro: '{$QUORATE.DISK.FREE.PERCENT.MIN}'
          value: '10'
          description: Free space on the data disk.
        - macro: '{$QUORATE.BACKUP.LAG.MAX}'
          value: '5m'
          description: Age of the oldest write that is not archived.
        - macro: '{$QUORATE.BACKUP.BASE.AGE.MAX}'
          value: '2d'
          description: Age of the newest base snapshot.
        - macro: '{$QUORATE.CERT.WARN}'
          value: '30d'
          description: Remaining certificate lifetime that raises a warning.
        - macro: '{$QUORATE.CERT.CRIT}'
          value: '7d'
          description: Remaining certificate lifetime that raises a high-severity problem.
      items:
        - uuid: ba05398db72340dd85fc8fcf4728f498
          name: 'Quorate: Metrics page'
          key: quorate.metrics
          type: HTTP_AGENT
          url: '{$QUORATE.SCHEME}://{HOST.CONN}:{$QUORATE.PORT}/metrics'
          delay: '{$QUORATE.INTERVAL}'
          timeout: 10s
          verify_peer: 'YES'
          verify_host: 'YES'
          ssl_cert_file: '{$QUORATE.TLS.CERT}'
          ssl_key_file: '{$QUORATE.TLS.KEY}'
          value_type: TEXT
          history: '0'
          trends: '0'
          tags: [{tag: component, value: raw}]
        # A starting member exports few metrics, so a missing one is discarded instead of making its item unsupported.
        - uuid: 12a5a135084942a49c893097aeb31fc3
          name: 'Quorate: Starting'
          key: quorate.starting
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: member}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [quorate_starting, value, '']
              error_handler: DISCARD_VALUE
        - uuid: d089f1d3997344b888da88561d814bc1
          name: 'Quorate: Out of service'
          key: quorate.out_of_service
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: member}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [quorate_out_of_service, value, '']
              error_handler: DISCARD_VALUE
        # The verdict of `quorate check health` on the whole cluster, which the leader reports. Certificates have triggers of
        # their own, because short-lived ones need other thresholds.
        - uuid: 2d531ad76d49457eaf0f84a3ec431695
          name: 'Quorate: Critical health findings'
          key: quorate.health.critical
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: health}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: ['quorate_health_findings{severity="critical",check!="certificate"}', function, count]
              error_handler: DISCARD_VALUE
        - uuid: 0b572f26db70438bb6c186b81b5805c9
          name: 'Quorate: Warning health findings'
          key: quorate.health.warning
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: health}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: ['quorate_health_findings{severity="warning",check!="certificate"}', function, count]
              error_handler: DISCARD_VALUE
        - uuid: d616a1ec00994b6089aec07914479546
          name: 'Quorate: Version'
          key: quorate.version
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          value_type: CHAR
          trends: '0'
          tags: [{tag: component, value: member}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [quorate_build_info, label, version]
              error_handler: DISCARD_VALUE
        - uuid: 8622d67827e24fcda48a178f08966afa
          name: 'Quorate: Start time'
          key: quorate.start_time
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          value_type: FLOAT
          units: unixtime
          tags: [{tag: component, value: member}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [process_start_time_seconds, value, '']
              error_handler: DISCARD_VALUE
        - uuid: bba5ea2643944c50a00b5947fac57bee
          name: 'Quorate: CPU cores'
          key: quorate.cpu
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          value_type: FLOAT
          tags: [{tag: component, value: member}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [process_cpu_seconds_total, value, '']
              error_handler: DISCARD_VALUE
            - {type: CHANGE_PER_SECOND, parameters: ['']}
        - uuid: feee423b064446ad8ce6873e2bdffb63
          name: 'Quorate: Resident memory'
          key: quorate.memory
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          units: B
          tags: [{tag: component, value: member}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [process_resident_memory_bytes, value, '']
              error_handler: DISCARD_VALUE
        - uuid: 87d7941d892e4670b86f4e12aad09864
          name: 'Quorate: Has a leader'
          key: quorate.has_leader
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: raft}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [etcd_server_has_leader, value, '']
              error_handler: DISCARD_VALUE
        - uuid: 635b2291dfe84cd58125e8becc8687b3
          name: 'Quorate: Is the leader'
          key: quorate.is_leader
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: raft}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [etcd_server_is_leader, value, '']
              error_handler: DISCARD_VALUE
        - uuid: b0d1c8502373489c83685192078dc1ff
          name: 'Quorate: Leader changes'
          key: quorate.leader_changes
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: raft}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [etcd_server_leader_changes_seen_total, value, '']
              error_handler: DISCARD_VALUE
            - {type: SIMPLE_CHANGE, parameters: ['']}
        - uuid: 048340dd3f3b4603a2dee7366319c551
          name: 'Quorate: Pending proposals'
          key: quorate.proposals.pending
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: raft}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [etcd_server_proposals_pending, value, '']
              error_handler: DISCARD_VALUE
        - uuid: 459aa971841546cfaf06d0cb7f41a5a6
          name: 'Quorate: Applied proposals'
          key: quorate.proposals.applied
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: raft}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [etcd_server_proposals_applied_total, value, '']
              error_handler: DISCARD_VALUE
        - uuid: b191df77654f4919877fc04f6d3297ed
          name: 'Quorate: Unreachable peers'
          key: quorate.peers.unreachable
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: raft}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [etcd_network_active_peers == 0, function, count]
              error_handler: DISCARD_VALUE
        - uuid: b46c1b32a734431f8493013888e53347
          name: 'Quorate: KV requests per second'
          key: quorate.requests.rate
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          value_type: FLOAT
          tags: [{tag: component, value: clients}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters:
                - 'grpc_server_handled_total{grpc_service="etcdserverpb.KV",grpc_type="unary"}'
                - function
                - sum
              error_handler: DISCARD_VALUE
            - {type: CHANGE_PER_SECOND, parameters: ['']}
        - uuid: ad2547ac4ec242adbac5656f7ec8bc68
          name: 'Quorate: Failed KV requests per second'
          key: quorate.errors.rate
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          value_type: FLOAT
          tags: [{tag: component, value: clients}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters:
                - 'grpc_server_handled_total{grpc_service="etcdserverpb.KV",grpc_type="unary",grpc_code=~"Unavailable|DeadlineExceeded|ResourceExhausted|Internal|Unknown|DataLoss"}'
                - function
                - sum
              error_handler: DISCARD_VALUE
            - {type: CHANGE_PER_SECOND, parameters: ['']}
        - uuid: c90773185e18455ea364471c7a04a261
          name: 'Quorate: Client connections'
          key: quorate.connections
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: clients}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [quorate_connections_open, value, '']
              error_handler: DISCARD_VALUE
        - uuid: 56db4173a30740ffb44f623905fafa07
          name: 'Quorate: Watchers'
          key: quorate.watchers
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: clients}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [etcd_debugging_mvcc_watcher_total, value, '']
              error_handler: DISCARD_VALUE
        - uuid: bf0f6d2c42454dee804ee7bbc4ec283e
          name: 'Quorate: Keys'
          key: quorate.keys
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: storage}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [etcd_debugging_mvcc_keys_total, value, '']
              error_handler: DISCARD_VALUE
        - uuid: 6bc31ee22e7447e19912a8a7918f626d
          name: 'Quorate: Database size'
          key: quorate.db.size
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          units: B
          tags: [{tag: component, value: storage}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [etcd_mvcc_db_total_size_in_bytes, value, '']
              error_handler: DISCARD_VALUE
        - uuid: 81ab482736574e0e9daf3a4184a6969a
          name: 'Quorate: Database quota'
          key: quorate.db.quota
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          value_type: FLOAT
          units: B
          tags: [{tag: component, value: storage}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [etcd_server_quota_backend_bytes, value, '']
              error_handler: DISCARD_VALUE
        - uuid: b4237c0561af4aca887d9fa4cf3d9641
          name: 'Quorate: Free space on the data disk'
          key: quorate.disk.free
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          units: B
          tags: [{tag: component, value: storage}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [quorate_disk_free_bytes, value, '']
              error_handler: DISCARD_VALUE
        - uuid: 95c92318db4e414da693717f71136c8d
          name: 'Quorate: Size of the data disk'
          key: quorate.disk.total
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          units: B
          tags: [{tag: component, value: storage}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [quorate_disk_total_bytes, value, '']
              error_handler: DISCARD_VALUE
        - uuid: f44723e4dffa4725bee36444bfc91a32
          name: 'Quorate: NOSPACE alarm'
          key: quorate.alarm.nospace
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: storage}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [quorate_alarm_no_space, value, '']
              error_handler: DISCARD_VALUE
        - uuid: 3dbd6ca398b74ca4b49fc407dddf2076
          name: 'Quorate: CORRUPT alarm'
          key: quorate.alarm.corrupt
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: storage}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [quorate_alarm_corrupt, value, '']
              error_handler: DISCARD_VALUE
        - uuid: 822a4a735f384988bc7cd31bf70a6fc1
          name: 'Quorate: WAL fsyncs per second'
          key: quorate.fsync.rate
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          value_type: FLOAT
          tags: [{tag: component, value: storage}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [etcd_disk_wal_fsync_duration_seconds_count, value, '']
              error_handler: DISCARD_VALUE
            - {type: CHANGE_PER_SECOND, parameters: ['']}
        - uuid: f22ee7eff1494ebaab939389dc29e6bf
          name: 'Quorate: WAL fsync seconds per second'
          key: quorate.fsync.busy
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          value_type: FLOAT
          tags: [{tag: component, value: storage}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [etcd_disk_wal_fsync_duration_seconds_sum, value, '']
              error_handler: DISCARD_VALUE
            - {type: CHANGE_PER_SECOND, parameters: ['']}
        - uuid: b77756547a584b34950dcab2b30706ea
          name: 'Quorate: Earliest certificate or CA expiry'
          key: quorate.cert.expiry
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          units: unixtime
          tags: [{tag: component, value: security}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters:
                - '{__name__=~"^quorate_tls_(certificate|ca)_expiry_timestamp_seconds$"}'
                - function
                - min
              error_handler: DISCARD_VALUE
        - uuid: 8b74fa41f2a847a9b4ddf99b3087ce25
          name: 'Quorate: Backup lag'
          key: quorate.backup.lag
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          value_type: FLOAT
          units: s
          tags: [{tag: component, value: backup}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [quorate_backup_lag_seconds, value, '']
              error_handler: DISCARD_VALUE
        - uuid: eb273e8c9b2f4d0289528a0b72e76b07
          name: 'Quorate: Newest base snapshot'
          key: quorate.backup.base_time
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          value_type: FLOAT
          units: unixtime
          tags: [{tag: component, value: backup}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [quorate_backup_last_base_timestamp_seconds, value, '']
              error_handler: DISCARD_VALUE
        - uuid: 30626495405c4a1e97235346c746c409
          name: 'Quorate: Backup gaps'
          key: quorate.backup.gaps
          type: DEPENDENT
          master_item: {key: quorate.metrics}
          delay: '0'
          tags: [{tag: component, value: backup}]
          preprocessing:
            - type: PROMETHEUS_PATTERN
              parameters: [quorate_backup_gaps_total, value, '']
              error_handler: DISCARD_VALUE
            - {type: SIMPLE_CHANGE, parameters: ['']}
  triggers:
    - uuid: 072e02f6c4454110b5d04e52c82c7337
      name: 'Quorate: Cluster health is CRITICAL'
      expression: min(/Quorate by HTTP/quorate.health.critical,{$QUORATE.HEALTH.TIME})>0
      priority: HIGH
      description: See docs/operations/RUNBOOKS.md#quoratehealthcritical
    - uuid: 558e7bdc5a074def934cc26d99621d4e
      name: 'Quorate: Cluster health is WARNING'
      expression: min(/Quorate by HTTP/quorate.health.warning,{$QUORATE.HEALTH.TIME})>0
      priority: WARNING
      description: See docs/operations/RUNBOOKS.md#quoratehealthfinding
      dependencies:
        - name: 'Quorate: Cluster health is CRITICAL'
          expression: min(/Quorate by HTTP/quorate.health.critical,{$QUORATE.HEALTH.TIME})>0
    - uuid: 2ce12a3c80814805a6d2babcb8ac6c15
      name: 'Quorate: Member is unreachable'
      expression: nodata(/Quorate by HTTP/quorate.starting,{$QUORATE.DOWN.TIME})=1
      priority: AVERAGE
      description: See docs/operations/RUNBOOKS.md#quoratememberdown
    - uuid: 3cbdcc115859473fb56e4d2e838b303f
      name: 'Quorate: Member has no leader'
      expression: max(/Quorate by HTTP/quorate.has_leader,{$QUORATE.NO_LEADER.TIME})=0
      priority: HIGH
      description: See docs/operations/RUNBOOKS.md#quoratenoquorum
    - uuid: e6f8b10b54ab4c308f734811ff5a2606
      name: 'Quorate: Member is not serving'
      expression: min(/Quorate by HTTP/quorate.starting,15m)=1 or min(/Quorate by HTTP/quorate.out_of_service,15m)=1
      priority: AVERAGE
      description: See docs/operations/RUNBOOKS.md#quoratemembernotserving
    - uuid: c58ab9aae87b48bdb5a68b5bc4d9d12c
      name: 'Quorate: A peer is unreachable'
      expression: min(/Quorate by HTTP/quorate.peers.unreachable,{$QUORATE.DOWN.TIME})>0
      priority: WARNING
      description: See docs/operations/RUNBOOKS.md#quoratevotersmissing
    - uuid: 797fcf74150d47eb940bdc04a2b47190
      name: 'Quorate: Frequent leader changes'
      expression: sum(/Quorate by HTTP/quorate.leader_changes,15m)>{$QUORATE.LEADER_CHANGES.MAX}
      priority: WARNING
      description: See docs/operations/RUNBOOKS.md#quoratefrequentleaderchanges
    - uuid: 55545552404b430ea04312dce3550197
      name: 'Quorate: Requests are failing'
      expression: >-
        avg(/Quorate by HTTP/quorate.errors.rate,5m)*100>
        avg(/Quorate by HTTP/quorate.requests.rate,5m)*{$QUORATE.ERRORS.PERCENT.MAX}
      priority: AVERAGE
      description: See docs/operations/RUNBOOKS.md#quoratesloburnfast
      dependencies:
        - name: 'Quorate: Member has no leader'
          expression: max(/Quorate by HTTP/quorate.has_leader,{$QUORATE.NO_LEADER.TIME})=0
    # A restart resets both counters. Zabbix notices that only in one that has fallen, so the other alone may grow.
    - uuid: cfb5fa0fdfff4706837720158b4df8c0
      name: 'Quorate: WAL fsync is slow'
      expression: >-
        now()-last(/Quorate by HTTP/quorate.start_time)>{$QUORATE.FSYNC.UPTIME.MIN} and
        avg(/Quorate by HTTP/quorate.fsync.rate,10m)>0 and
        avg(/Quorate by HTTP/quorate.fsync.busy,10m)>
        avg(/Quorate by HTTP/quorate.fsync.rate,10m)*{$QUORATE.FSYNC.SECONDS.MAX}
      priority: WARNING
      description: See docs/operations/RUNBOOKS.md#quorateslowfsync
    - uuid: bb9d53b6dcc540d68f56d74f739a4c54
      name: 'Quorate: Quota is nearly full'
      expression: >-
        last(/Quorate by HTTP/quorate.db.quota)>0 and
        last(/Quorate by HTTP/quorate.db.size)*100>
        last(/Quorate by HTTP/quorate.db.quota)*{$QUORATE.QUOTA.PERCENT.MAX}
      priority: WARNING
      description: See docs/operations/RUNBOOKS.md#quoratequotanearlyfull
    - uuid: ce90c06318a842098a89b6fa6fd4c7e6
      name: 'Quorate: Disk is nearly full'
      expression: >-
        last(/Quorate by HTTP/quorate.disk.free)*100<
        last(/Quorate by HTTP/quorate.disk.total)*{$QUORATE.DISK.FREE.PERCENT.MIN}
      priority: WARNING
      description: See docs/operations/RUNBOOKS.md#quoratedisknearlyfull
    - uuid: 833d2911414a406db04c2bdeaae5c2e1
      name: 'Quorate: NOSPACE alarm'
      expression: last(/Quorate by HTTP/quorate.alarm.nospace)=1
      priority: HIGH
      description: See docs/operations/RUNBOOKS.md#quoratenospacealarm
    - uuid: 51943aa8ada54c00ab50a011123aacfb
      name: 'Quorate: CORRUPT alarm'
      expression: last(/Quorate by HTTP/quorate.alarm.corrupt)=1
      priority: DISASTER
      description: See docs/operations/RUNBOOKS.md#quoratecorruptalarm
    - uuid: 942b159dfd7f4e6297ac10cba5b7099b
      name: 'Quorate: Certificate expires soon'
      expression: last(/Quorate by HTTP/quorate.cert.expiry)-now()<{$QUORATE.CERT.WARN}
      priority: WARNING
      description: See docs/operations/RUNBOOKS.md#quoratecertificateexpiring
      dependencies:
        - name: 'Quorate: Certificate expiry is imminent'
          expression: last(/Quorate by HTTP/quorate.cert.expiry)-now()<{$QUORATE.CERT.CRIT}
    - uuid: f378261a378548cb873fd10b36652672
      name: 'Quorate: Certificate expiry is imminent'
      expression: last(/Quorate by HTTP/quorate.cert.expiry)-now()<{$QUORATE.CERT.CRIT}
      priority: HIGH
      description: See docs/operations/RUNBOOKS.md#quoratecertificateexpiryimminent
    - uuid: 25e60e47c87d48db87b92e875d467b8f
      name: 'Quorate: Backup is lagging'
      expression: last(/Quorate by HTTP/quorate.backup.lag)>{$QUORATE.BACKUP.LAG.MAX}
      priority: WARNING
      description: See docs/operations/RUNBOOKS.md#quoratebackuplagging
    - uuid: 7538c5eeeb2a4a969d43edf1d5ac0559
      name: 'Quorate: Backup has a gap'
      expression: sum(/Quorate by HTTP/quorate.backup.gaps,1h)>0
      priority: WARNING
      description: See docs/operations/RUNBOOKS.md#quoratebackupgap
    - uuid: 1c6dfe02f9c4457fa9fa68b7a8e5f773
      name: 'Quorate: Base snapshot is old'
      expression: >-
        last(/Quorate by HTTP/quorate.backup.base_time)>0 and
        changecount(/Quorate by HTTP/quorate.proposals.applied,1d)>0 and
        now()-last(/Quorate by HTTP/quorate.backup.base_time)>{$QUORATE.BACKUP.BASE.AGE.MAX}
      priority: WARNING
      description: See docs/operations/RUNBOOKS.md#quoratebackupbaseold
  graphs:
    - uuid: 6466cb9d94394d989a18c31b0349a68d
      name: 'Quorate: Requests'
      graph_items:
        - {sortorder: '0', color: 1A7C11, item: {host: Quorate by HTTP, key: quorate.requests.rate}}
        - {sortorder: '1', color: F63100, item: {host: Quorate by HTTP, key: quorate.errors.rate}}
    - uuid: 112f5f71cf284b82ae6babf24afad713
      name: 'Quorate: Memory and database size'
      graph_items:
        - {sortorder: '0', color: 1A7C11, item: {host: Quorate by HTTP, key: quorate.memory}}
        - {sortorder: '1', color: F63100, item: {host: Quorate by HTTP, key: quorate.db.size}}
