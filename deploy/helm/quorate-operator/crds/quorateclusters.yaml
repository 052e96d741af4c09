# A test in crates/operator checks that this schema and the operator's types have the same fields.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: quorateclusters.quorate.io
spec:
  group: quorate.io
  scope: Namespaced
  names:
    kind: QuorateCluster
    plural: quorateclusters
    singular: quoratecluster
    shortNames: [qc]
    categories: [quorate]
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
        - {name: Degraded, type: string, jsonPath: '.status.conditions[?(@.type=="Degraded")].status'}
        - {name: Members, type: integer, jsonPath: .spec.members}
        - {name: Up, type: integer, jsonPath: .status.readyMembers}
        - {name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Progressing")].reason'}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Detail, type: string, priority: 1, jsonPath: '.status.conditions[?(@.type=="Progressing")].message'}
      schema:
        openAPIV3Schema:
          description: A Quorate cluster with mutual TLS.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: self.metadata.name.matches('^[a-z][a-z0-9-]{0,44}$')
              message: the name must start with a letter, have no dots and be at most 45 characters long
          properties:
            spec:
              type: object
              required: [image]
              x-kubernetes-validations:
                - rule: "!has(self.restore) || has(oldSelf.restore)"
                  message: restore applies only to a new cluster; create another QuorateCluster
                - rule: size(self.zones) == 0 || !has(self.pod.affinity) || !has(self.pod.affinity.nodeAffinity)
                  message: set only one of zones and pod.affinity.nodeAffinity
              properties:
                image:
                  description: The image of the members. Changing it upgrades them one at a time.
                  type: string
                  pattern: '^\S+$'
                members:
                  description: The number of members, all of which vote.
                  type: integer
                  enum: [1, 3, 5, 7]
                  default: 3
                zones:
                  description: The zones to spread the members over. Without any, a spread over all zones is preferred.
                  type: array
                  x-kubernetes-list-type: set
                  maxItems: 32
                  items: {type: string, pattern: '^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$'}
                  default: []
                storage:
                  type: object
                  default: {}
                  x-kubernetes-validations:
                    - rule: >-
                        has(self.storageClass) == has(oldSelf.storageClass) &&
                        (!has(self.storageClass) || self.storageClass == oldSelf.storageClass)
                      message: storageClass cannot change
                  properties:
                    size:
                      description: The size of each member's volume. It can grow if the storage class allows that.
                      type: string
                      pattern: '^[1-9][0-9]{0,6}[MGT]i?$'
                      maxLength: 9
                      default: 8Gi
                      x-kubernetes-validations:
                        - rule: quantity(self).compareTo(quantity(oldSelf)) >= 0
                          message: volumes cannot shrink
                    storageClass:
                      description: Without one, the default class applies.
                      type: string
                      maxLength: 253
                    replaceUnreachableAfterMinutes:
                      description: When to give up a volume that no node can attach. 0 means never.
                      type: integer
                      minimum: 0
                      maximum: 525600
                      default: 30
                tls:
                  type: object
                  default: {}
                  x-kubernetes-validations:
                    - rule: >-
                        has(self.caSecret) == has(oldSelf.caSecret) &&
                        (!has(self.caSecret) || self.caSecret == oldSelf.caSecret)
                      message: caSecret cannot change
                  properties:
                    caSecret:
                      description: A Secret with your own CA in tls.crt and tls.key. By default one is generated in NAME-ca.
                      type: string
                      pattern: '^[a-z0-9][a-z0-9.-]*$'
                      maxLength: 253
                    caOverlapMinutes:
                      description: >-
                        How long a new key in caSecret is trusted before it signs, and the old one afterwards. By
                        default, 30 days. It must leave Kubernetes time to update the mounted Secrets.
                      type: integer
                      minimum: 0
                      maximum: 525600
                    validityDays:
                      description: How long certificates last. They are renewed when a third of that is left.
                      type: integer
                      minimum: 3
                      maximum: 1000
                      default: 365
                    extraHosts:
                      description: More DNS names and IP addresses for the members' certificate.
                      type: array
                      maxItems: 64
                      items: {type: string, pattern: '^(\*\.)?[A-Za-z0-9.:_-]{1,250}$'}
                      default: []
                auth:
                  type: object
                  default: {}
                  properties:
                    enabled:
                      description: Without authentication, every certificate has full access to every keyspace.
                      type: boolean
                      default: true
                      x-kubernetes-validations:
                        - rule: self || !oldSelf
                          message: authentication cannot be turned off again
                encryption:
                  type: object
                  default: {}
                  x-kubernetes-validations:
                    - rule: self.enabled || (!has(self.keySecret) && !has(self.oldKeySecret))
                      message: keySecret and oldKeySecret need enabled to be true
                  properties:
                    enabled:
                      description: Encrypts the volumes and the backup.
                      type: boolean
                      default: true
                      x-kubernetes-validations:
                        - rule: self || !oldSelf
                          message: encryption cannot be turned off again
                    keySecret:
                      description: A Secret with the master key in `key`. By default one is generated in NAME-encryption.
                      type: string
                      pattern: '^[a-z0-9][a-z0-9.-]*$'
                      maxLength: 253
                    oldKeySecret:
                      description: The Secret with the previous key, during and after a rotation.
                      type: string
                      pattern: '^[a-z0-9][a-z0-9.-]*$'
                      maxLength: 253
                backup:
                  type: object
                  default: {}
                  properties:
                    url:
                      description: The archive of the continuous backup. Without one, there is no backup.
                      type: string
                      pattern: '^(s3|gs|az)://[^/@\s]+(/.*)?$'
                    retention:
                      description: How far back a restore can go. 0 keeps everything.
                      type: string
                      pattern: '^(0|([0-9]{1,6}[hms]){1,3})$'
                      default: 168h
                    credentialsSecret:
                      description: A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID. Restores use it too.
                      type: string
                      pattern: '^[a-z0-9][a-z0-9.-]*$'
                      maxLength: 253
                recover:
                  description: Runs `quorate recover` once, which may lose writes. The result is in status.recovery.
                  type: object
                  required: [id]
                  properties:
                    id:
                      description: Any text. Change it to recover again.
                      type: string
                      minLength: 1
                      maxLength: 63
                    dryRun:
                      description: Only writes the plan to the status.
                      type: boolean
                      default: false
                    keep:
                      description: For each split brain, the timeline to keep. The other sides go to the trash.
                      type: array
                      default: []
                      items:
                        type: string
                        pattern: '^[0-9a-f]+$'
                restore:
                  description: An archive from which the new cluster starts. It has no effect afterwards.
                  type: object
                  required: [url]
                  x-kubernetes-validations:
                    - rule: "!has(self.toTime) || !has(self.toRevision)"
                      message: set only one of toTime and toRevision
                  properties:
                    url:
                      type: string
                      pattern: '^(s3|gs|az)://[^/@\s]+(/.*)?$'
                    toTime:
                      description: Restores the state at this time. By default, everything that is archived.
                      type: string
                      format: date-time
                    toRevision:
                      description: Restores the moment at which the default keyspace was at this revision.
                      type: integer
                      format: int64
                      minimum: 1
                    timeline:
                      description: Chooses among the archive's timelines, as listed by `quorate backup list`.
                      type: string
                    skipKeyspaces:
                      description: Keyspaces to leave out, such as one whose backup is damaged.
                      type: array
                      items: {type: string}
                      default: []
                deletionPolicy:
                  description: Whether deleting this resource deletes the volumes and the generated CA.
                  type: string
                  enum: [Retain, Delete]
                  default: Retain
                keyspaceDomain:
                  description: Your own DNS domain in which NAME.DOMAIN selects a keyspace, for clients outside Kubernetes.
                  type: string
                  pattern: '^[a-z0-9-]+(\.[a-z0-9-]+)+$'
                  maxLength: 180
                  x-kubernetes-validations:
                    - rule: "!self.endsWith('cluster.local') && !self.matches('(^|[.])svc([.]|$)')"
                      message: the domain must be separate from the names of Services
                clusterDomain:
                  description: The DNS domain of the Kubernetes cluster.
                  type: string
                  pattern: '^[a-z0-9-]+(\.[a-z0-9-]+)*$'
                  maxLength: 63
                  default: cluster.local
                  x-kubernetes-validations:
                    - rule: self == oldSelf
                      message: clusterDomain cannot change
                autoCompactionRetention:
                  description: How much history a keyspace without its own retention keeps.
                  type: string
                  pattern: '^(0|([0-9]{1,6}[hms]){1,3})$'
                  default: 1h
                extraArgs:
                  description: More flags for `quorate server`, each as --name=value.
                  type: array
                  items: {type: string, pattern: '^--'}
                  default: []
                pod:
                  description: Settings of the members' pods and of restore Jobs. A change restarts the members.
                  type: object
                  default: {}
                  properties:
                    labels:
                      type: object
                      additionalProperties: {type: string}
                      default: {}
                    annotations:
                      type: object
                      additionalProperties: {type: string}
                      default: {}
                    resources:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                      default:
                        requests: {cpu: 250m, memory: 512Mi}
                        limits: {memory: 2Gi}
                    securityContext:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                      default:
                        runAsNonRoot: true
                        runAsUser: 65532
                        runAsGroup: 65532
                        fsGroup: 65532
                        fsGroupChangePolicy: OnRootMismatch
                        seccompProfile: {type: RuntimeDefault}
                    nodeSelector:
                      type: object
                      additionalProperties: {type: string}
                    affinity:
                      description: A podAntiAffinity replaces the preference for one member on each node.
                      type: object
                      properties:
                        nodeAffinity: {type: object, x-kubernetes-preserve-unknown-fields: true}
                        podAffinity: {type: object, x-kubernetes-preserve-unknown-fields: true}
                        podAntiAffinity: {type: object, x-kubernetes-preserve-unknown-fields: true}
                    volumes:
                      description: More volumes, such as one with the private CA of the backup store.
                      type: array
                      items: {type: object, x-kubernetes-preserve-unknown-fields: true}
                    volumeMounts:
                      type: array
                      items: {type: object, x-kubernetes-preserve-unknown-fields: true}
                    tolerations:
                      type: array
                      items: {type: object, x-kubernetes-preserve-unknown-fields: true}
                    imagePullSecrets:
                      type: array
                      items:
                        type: object
                        required: [name]
                        properties:
                          name: {type: string}
                    priorityClassName:
                      type: string
                    serviceAccountName:
                      description: A ServiceAccount whose workload identity may use the backup store.
                      type: string
            status:
              type: object
              properties:
                clusterId:
                  description: Set once the cluster has formed.
                  type: string
                endpoint:
                  description: The URL of the default keyspace.
                  type: string
                image:
                  description: The image that all members last ran.
                  type: string
                readyMembers:
                  type: integer
                recovery:
                  description: The result of the latest spec.recover.
                  type: object
                  required: [id, phase, details]
                  properties:
                    id:
                      type: string
                    phase:
                      type: string
                      enum: [Planned, Running, Succeeded, Failed]
                    details:
                      description: What each keyspace keeps and may lose, or why the recovery failed.
                      type: array
                      items:
                        type: string
                warnings:
                  description: What needs attention although the cluster is healthy, such as a majority on one node.
                  type: array
                  items: {type: string}
                scalingDown:
                  description: Whether the cluster has been asked to drain and remove members.
                  type: boolean
                conditions:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status, reason, message, lastTransitionTime]
                    properties:
                      type: {type: string}
                      status: {type: string}
                      reason: {type: string}
                      message: {type: string}
                      observedGeneration: {type: integer, format: int64}
                      lastTransitionTime: {type: string, format: date-time}
