image:
  # Required. deploy/docker builds the image.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of voters: 1, 3, 5 or 7. Change it with `helm upgrade`, not `kubectl scale`.
replicas: 3
# Members beyond the voters, which add capacity for named keyspaces. A cluster has at most 32 members in all.
# They are ready only while the cluster has a named keyspace, so create one first.
extraMembers: 0
# Lets the TLS server name NAME.DOMAIN select the keyspace NAME. You provide the DNS records. Empty turns it off.
keyspaceDomain: ""

autoCompactionRetention: 1h
# More flags for `quorate server`, such as --log-level=debug.
extraArgs: []

backup:
  # s3://bucket/prefix, gs://bucket/prefix or az://container/prefix. Empty turns continuous backup off.
  url: ""
  retention: 168h
  # A Secret whose keys become environment variables, such as AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecret: ""

encryption:
  # A Secret that holds the master key under the name `key`. Empty turns encryption at rest off.
  keySecret: ""
  # The previous keySecret, while the key is rotated.
  oldKeySecret: ""

# Keyspaces, users and roles, which `quorate apply` brings about after each install and upgrade.
apply:
  # The text of the file: --set-file apply.file=cluster.yaml.
  file: ""
  # Secrets whose keys become files beside it, for password-file, and variables, for password-env.
  fileSecrets: []
  envSecrets: []
  # As --prune and --delete-data.
  prune: false
  deleteData: []

# Starts a new release from a backup archive, with backup.credentialsSecret and the keys under encryption.
restore:
  # A backup.url. Empty starts an empty cluster.
  url: ""
  # At most one of these two. Without either, everything that is archived is restored.
  toTime: ""
  toRevision: 0
  # As --timeline of `quorate backup restore`.
  timeline: ""
  # Keyspaces to leave out. The restore fails if the archive lacks any other.
  skipKeyspaces: []

persistence:
  size: 8Gi
  # Empty selects the default class.
  storageClass: ""
# The volume source of /tmp, where `backup verify`, `import` and `keyspace restore` need room for a whole keyspace.
# Empty means an emptyDir on the node's disk. If that is small, use {ephemeral: {volumeClaimTemplate: ...}}.
tmpVolume: {}

# The longest that a deleted pod keeps running because a keyspace needs it for its quorum. Otherwise it stops at once.
terminationGracePeriodSeconds: 86400

resources:
  requests:
    cpu: 250m
    memory: 512Mi
  limits:
    memory: 2Gi

tls:
  # helm: the chart creates a CA and certificates, and keeps them across upgrades.
  # cert-manager: issuerRef issues the certificates.
  # existing: you provide memberSecret and clientSecret.
  source: helm
  # A private CA, such as {kind: Issuer, name: quorate-ca}.
  issuerRef: {}
  # Secrets with ca.crt, tls.crt and tls.key. The defaults are NAME-member and NAME-client.
  memberSecret: ""
  clientSecret: ""
  # The common name of the member certificate. No other certificate may use the peer port.
  memberCommonName: member

networkPolicy:
  enabled: true
  # Who may reach the client port and the metrics port, as NetworkPolicy peers. The default is this namespace.
  clients:
    - podSelector: {}
  monitoring:
    - namespaceSelector: {}

serviceMonitor:
  # Needs the Prometheus Operator.
  enabled: false
  labels: {}
  # The alert QuorateKeyspaceCannotCommit relies on this interval.
  interval: 5s

# DoNotSchedule enforces an even spread. ScheduleAnyway prefers it, and also works on one node without zone labels.
spread:
  zones: ScheduleAnyway
  nodes: ScheduleAnyway
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
# An existing ServiceAccount for the members, such as one whose workload identity may write backups.
serviceAccountName: ""

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

clusterDomain: cluster.local
