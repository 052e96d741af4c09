image:
  # Required. The image that deploy/docker builds holds the operator too.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The namespaces whose resources the operator runs, and in which it can read and write Secrets. Empty means the
# release's own. Do not let two releases cover the same namespace.
namespaces: []
# Covers every namespace instead.
allNamespaces: false
# Lets the operator read nodes and PersistentVolumes, so that it can replace a volume whose node is lost. That takes a
# ClusterRole. By default it is on, unless `namespaces` lists any.
readNodes: null

# Only one operator acts at a time. The others take over if it fails.
replicas: 1

resources:
  requests:
    cpu: 20m
    memory: 64Mi
  limits:
    memory: 256Mi
nodeSelector: {}
tolerations: []
priorityClassName: ""

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile:
    type: RuntimeDefault
