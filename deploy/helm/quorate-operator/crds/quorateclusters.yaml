# Generated from crates/operator/src/api by `UPDATE_EXPECT=1 cargo test -p quorate-operator`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: quorateclusters.quorate.io
spec:
  group: quorate.io
  names:
    categories:
    - quorate
    kind: QuorateCluster
    plural: quorateclusters
    shortNames:
    - qc
    singular: quoratecluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Degraded")].status
      name: Degraded
      type: string
    - jsonPath: .spec.members
      name: Members
      type: integer
    - jsonPath: .status.readyMembers
      name: Up
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Progressing")].reason
      name: Status
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.conditions[?(@.type=="Progressing")].message
      name: Detail
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A Quorate cluster with mutual TLS.
        properties:
          spec:
            properties:
              auth:
                default: {}
                description: Authentication of clients.
                properties:
                  enabled:
                    default: true
                    description: Without authentication, every certificate has full access to every keyspace.
                    type: boolean
                    x-kubernetes-validations:
                    - message: authentication cannot be turned off again
                      rule: self || !oldSelf
                type: object
              autoCompactionRetention:
                default: 1h
                description: How much history a keyspace without its own retention keeps.
                pattern: ^(0|([0-9]{1,6}[hms]){1,3})$
                type: string
              backup:
                default: {}
                description: The continuous backup.
                properties:
                  credentialsSecret:
                    description: >-
                      A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID. Restores use
                      it too.
                    maxLength: 253
                    pattern: ^[a-z0-9][a-z0-9.-]*$
                    type: string
                  retention:
                    default: 168h
                    description: How far back a restore can go. 0 keeps everything.
                    pattern: ^(0|([0-9]{1,6}[hms]){1,3})$
                    type: string
                  url:
                    description: >-
                      The archive of the continuous backup. Without one, there is no backup. A file
                      URL must be on one of pod.volumeMounts.
                    pattern: ^((s3|gs|az)://[^/@\s]+(/.*)?|file:///.+)$
                    type: string
                type: object
              clusterDomain:
                default: cluster.local
                description: The DNS domain of the Kubernetes cluster.
                maxLength: 63
                pattern: ^[a-z0-9-]+(\.[a-z0-9-]+)*$
                type: string
                x-kubernetes-validations:
                - message: clusterDomain cannot change
                  rule: self == oldSelf
              deletionPolicy:
                default: Retain
                description: Whether deleting this resource deletes the volumes and the generated CA.
                enum:
                - Retain
                - Delete
                type: string
              encryption:
                default: {}
                description: Encryption at rest.
                properties:
                  enabled:
                    default: true
                    description: Encrypts the volumes and the backup.
                    type: boolean
                    x-kubernetes-validations:
                    - message: encryption cannot be turned off again
                      rule: self || !oldSelf
                  keySecret:
                    description: >-
                      A Secret with the master key in `key`. By default one is generated in
                      NAME-encryption.
                    maxLength: 253
                    pattern: ^[a-z0-9][a-z0-9.-]*$
                    type: string
                  oldKeySecret:
                    description: The Secret with the previous key, during and after a rotation.
                    maxLength: 253
                    pattern: ^[a-z0-9][a-z0-9.-]*$
                    type: string
                type: object
                x-kubernetes-validations:
                - message: keySecret and oldKeySecret need enabled to be true
                  rule: self.enabled || (!has(self.keySecret) && !has(self.oldKeySecret))
              extraArgs:
                default: []
                description: More flags for `quorate server`, each as --name=value.
                items:
                  pattern: ^--
                  type: string
                type: array
              image:
                description: The image of the members. Changing it upgrades them one at a time.
                pattern: ^\S+$
                type: string
              keyspaceDomain:
                description: >-
                  Your own DNS domain in which NAME.DOMAIN selects a keyspace, for clients
                  outside Kubernetes.
                maxLength: 180
                pattern: ^[a-z0-9-]+(\.[a-z0-9-]+)+$
                type: string
                x-kubernetes-validations:
                - message: the domain must be separate from the names of Services
                  rule: "!self.endsWith('cluster.local') && !self.matches('(^|[.])svc([.]|$)')"
              members:
                default: 3
                description: The number of members, all of which vote.
                enum:
                - 1
                - 3
                - 5
                - 7
                minimum: 0
                type: integer
              networkPolicy:
                description: >-
                  Lets only the members, the operator and the listed peers connect. Without it,
                  there is no NetworkPolicy.
                properties:
                  clients:
                    default:
                    - podSelector: {}
                    description: >-
                      The peers that may use the client port, as in the `from` of a NetworkPolicy. By
                      default, this namespace's pods.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  enabled:
                    default: true
                    description: Set it to false to delete the NetworkPolicy and keep these settings.
                    type: boolean
                  monitoring:
                    default:
                    - namespaceSelector: {}
                    description: The peers that may read the metrics. By default, the pods of every namespace.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                type: object
              pod:
                default: {}
                description: >-
                  Settings of the members' pods and of restore Jobs. A change restarts the
                  members.
                properties:
                  affinity:
                    description: A podAntiAffinity replaces the preference for one member on each node.
                    properties:
                      nodeAffinity:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      podAffinity:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      podAntiAffinity:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    type: object
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: More annotations for the pods.
                    type: object
                  imagePullSecrets:
                    description: The Secrets with which to pull the image.
                    items:
                      properties:
                        name:
                          type: string
                      required:
                      - name
                      type: object
                    type: array
                  labels:
                    additionalProperties:
                      type: string
                    default: {}
                    description: More labels for the pods.
                    type: object
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: The labels that a pod's node must have.
                    type: object
                  priorityClassName:
                    description: The PriorityClass of the pods.
                    type: string
                  resources:
                    default:
                      limits:
                        memory: 2Gi
                      requests:
                        cpu: 250m
                        memory: 512Mi
                    description: The requests and limits of the container.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  securityContext:
                    default:
                      fsGroup: 65532
                      fsGroupChangePolicy: OnRootMismatch
                      runAsGroup: 65532
                      runAsNonRoot: true
                      runAsUser: 65532
                      seccompProfile:
                        type: RuntimeDefault
                    description: The security context of the pod. It replaces the whole default.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  serviceAccountName:
                    description: A ServiceAccount whose workload identity may use the backup store.
                    type: string
                  tolerations:
                    description: The taints that the pods tolerate.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  volumeMounts:
                    description: Where the container mounts those volumes.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  volumes:
                    description: More volumes, such as one with the private CA of the backup store.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                type: object
              recover:
                description: >-
                  Runs `quorate recover` once, which may lose writes. The result is in
                  status.recovery.
                properties:
                  dryRun:
                    default: false
                    description: Only writes the plan to the status.
                    type: boolean
                  id:
                    description: Any text. Change it to recover again.
                    maxLength: 63
                    minLength: 1
                    type: string
                  keep:
                    default: []
                    description: For each split brain, the side to keep. The other sides go to the trash.
                    items:
                      pattern: ^[0-9a-f]+$
                      type: string
                    type: array
                required:
                - id
                type: object
              restore:
                description: An archive from which the new cluster starts. It has no effect afterwards.
                properties:
                  skipKeyspaces:
                    default: []
                    description: >-
                      Keyspaces to leave out. The restore fails if the archive lacks any other, or
                      its backup is damaged.
                    items:
                      type: string
                    type: array
                  timeline:
                    description: Chooses among the archive's timelines, as listed by `quorate backup list`.
                    type: string
                  toRevision:
                    description: Restores the moment at which the default keyspace was at this revision.
                    format: int64
                    minimum: 1
                    type: integer
                  toTime:
                    description: Restores the state at this time. By default, everything that is archived.
                    format: date-time
                    type: string
                  url:
                    description: The URL of the archive.
                    pattern: ^((s3|gs|az)://[^/@\s]+(/.*)?|file:///.+)$
                    type: string
                required:
                - url
                type: object
                x-kubernetes-validations:
                - message: set only one of toTime and toRevision
                  rule: "!has(self.toTime) || !has(self.toRevision)"
              serviceMonitor:
                description: >-
                  Lets the Prometheus Operator scrape the members. Without it, there is no
                  ServiceMonitor.
                properties:
                  enabled:
                    default: true
                    description: Set it to false to delete the ServiceMonitor and keep these settings.
                    type: boolean
                  interval:
                    default: 5s
                    description: The alert QuorateKeyspaceCannotCommit relies on the default.
                    pattern: ^[1-9][0-9]{0,3}[sm]$
                    type: string
                  labels:
                    additionalProperties:
                      type: string
                    default: {}
                    description: The labels by which your Prometheus selects its ServiceMonitors.
                    type: object
                type: object
              storage:
                default: {}
                description: The members' volumes.
                properties:
                  replaceUnreachableAfterMinutes:
                    default: 30
                    description: When to give up a volume that no node can attach. 0 means never.
                    maximum: 525600
                    minimum: 0
                    type: integer
                  size:
                    default: 8Gi
                    description: The size of each member's volume. It can grow if the storage class allows that.
                    maxLength: 9
                    pattern: ^[1-9][0-9]{0,6}[MGT]i?$
                    type: string
                    x-kubernetes-validations:
                    - message: volumes cannot shrink
                      rule: quantity(self).compareTo(quantity(oldSelf)) >= 0
                  storageClass:
                    description: Without one, the default class applies.
                    maxLength: 253
                    type: string
                type: object
                x-kubernetes-validations:
                - message: storageClass cannot change
                  rule: >-
                    has(self.storageClass) == has(oldSelf.storageClass) && (!has(self.storageClass)
                    || self.storageClass == oldSelf.storageClass)
              tls:
                default: {}
                description: The CA and the certificates that the operator issues.
                properties:
                  caOverlapMinutes:
                    description: >-
                      How long a new key in caSecret is trusted before it signs, and the old one
                      afterwards. By default, 30 days. It must leave Kubernetes time to update the mounted
                      Secrets.
                    maximum: 525600
                    minimum: 0
                    type: integer
                  caSecret:
                    description: >-
                      A Secret with your own CA in tls.crt and tls.key. By default one is generated
                      in NAME-ca.
                    maxLength: 253
                    pattern: ^[a-z0-9][a-z0-9.-]*$
                    type: string
                  extraHosts:
                    default: []
                    description: More DNS names and IP addresses for the members' certificate.
                    items:
                      pattern: ^(\*\.)?[A-Za-z0-9.:_-]{1,250}$
                      type: string
                    maxItems: 64
                    type: array
                  validityDays:
                    default: 365
                    description: How long certificates last. They are renewed when a third of that is left.
                    maximum: 1000
                    minimum: 3
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: caSecret cannot change
                  rule: >-
                    has(self.caSecret) == has(oldSelf.caSecret) && (!has(self.caSecret) ||
                    self.caSecret == oldSelf.caSecret)
              zones:
                default: []
                description: >-
                  The zones to spread the members over. Without any, a spread over all zones is
                  preferred.
                items:
                  pattern: ^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$
                  type: string
                maxItems: 32
                type: array
                x-kubernetes-list-type: set
            required:
            - image
            type: object
            x-kubernetes-validations:
            - message: restore applies only to a new cluster; create another QuorateCluster
              rule: "!has(self.restore) || has(oldSelf.restore)"
            - message: set only one of zones and pod.affinity.nodeAffinity
              rule: >-
                size(self.zones) == 0 || !has(self.pod.affinity) ||
                !has(self.pod.affinity.nodeAffinity)
          status:
            properties:
              clusterId:
                description: Set once the cluster has formed.
                type: string
              conditions:
                items:
                  properties:
                    lastTransitionTime:
                      format: date-time
                      type: string
                    message:
                      type: string
                    observedGeneration:
                      format: int64
                      type: integer
                    reason:
                      type: string
                    status:
                      type: string
                    type:
                      type: string
                  required:
                  - type
                  - status
                  - reason
                  - message
                  - lastTransitionTime
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              endpoint:
                description: The URL of the default keyspace.
                type: string
              image:
                description: The image that all members last ran.
                type: string
              optionalObjects:
                description: The kinds of the optional objects that the operator may have created.
                items:
                  type: string
                type: array
              readyMembers:
                minimum: 0
                type: integer
              recovery:
                description: The result of the latest spec.recover.
                properties:
                  details:
                    description: What each keyspace keeps and may lose, or why the recovery failed.
                    items:
                      type: string
                    type: array
                  id:
                    type: string
                  phase:
                    enum:
                    - Planned
                    - Running
                    - Succeeded
                    - Failed
                    type: string
                required:
                - id
                - phase
                - details
                type: object
              scalingDown:
                description: Whether the cluster has been asked to drain and remove members.
                type: boolean
              warnings:
                description: >-
                  What needs attention although the cluster is healthy, such as a majority on one
                  node.
                items:
                  type: string
                type: array
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: >-
            the name must start with a letter, have no dots and be at most 45 characters
            long
          rule: self.metadata.name.matches('^[a-z][a-z0-9-]{0,44}$')
    served: true
    storage: true
    subresources:
      status: {}
