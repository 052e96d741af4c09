# Generated from crates/operator/src/api by `UPDATE_EXPECT=1 cargo test -p quorate-operator`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: keyspaces.quorate.io
spec:
  group: quorate.io
  names:
    categories:
    - quorate
    kind: Keyspace
    plural: keyspaces
    singular: keyspace
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Degraded")].status
      name: Degraded
      type: string
    - jsonPath: .spec.cluster
      name: Cluster
      type: string
    - jsonPath: .status.secrets[0]
      name: Secret
      type: string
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
        description: >-
          A keyspace, which is a complete etcd inside a QuorateCluster. It has the name
          of this resource.
        properties:
          spec:
            properties:
              backupUrl:
                description: An archive of its own, besides the cluster's. It uses the cluster's credentials.
                pattern: ^((s3|gs|az)://[^/@\s]+(/.*)?|file:///.+)$
                type: string
              clientCaSecret:
                description: >-
                  A Secret with a CA in tls.crt, whose client certificates are accepted for this
                  keyspace only. If it does not exist, the operator generates it.
                maxLength: 253
                pattern: ^[a-z0-9][a-z0-9.-]*$
                type: string
              cluster:
                description: The name of a QuorateCluster in the same namespace.
                maxLength: 45
                pattern: ^[a-z][a-z0-9-]*$
                type: string
                x-kubernetes-validations:
                - message: a keyspace cannot move to another cluster
                  rule: self == oldSelf
              deletionPolicy:
                default: Retain
                description: Whether deleting this resource deletes the keyspace and its data.
                enum:
                - Retain
                - Delete
                type: string
              leaderZone:
                description: The zone in which the leader should be. The default is any.
                maxLength: 63
                type: string
              protect:
                description: Makes every deletion fail until it is set to false. If absent, it is left as is.
                type: boolean
              quota:
                description: The size at which the keyspace raises its NOSPACE alarm, such as 2Gi.
                pattern: ^[1-9][0-9]{0,6}[MGT]i?$
                type: string
              rateLimit:
                description: The calls per second that each replica accepts.
                maximum: 1000000000
                minimum: 1
                type: integer
              replicas:
                description: The number of copies. The default is 3, or 1 in a cluster with one member.
                maximum: 7
                minimum: 1
                type: integer
              restore:
                description: A backup from which the new keyspace starts. It has no effect afterwards.
                properties:
                  keyspace:
                    description: The keyspace to take from a cluster's archive. The default is this one's name.
                    pattern: ^[a-z0-9-]{1,63}$
                    type: string
                  timeline:
                    description: Chooses among the archive's timelines, as listed by `quorate backup list`.
                    type: string
                  toRevision:
                    description: Restores this revision of the keyspace.
                    format: int64
                    minimum: 1
                    type: integer
                  toTime:
                    description: Restores the state at this time. By default, everything that is archived.
                    format: date-time
                    type: string
                  url:
                    description: An archive or a snapshot file. The default is the cluster's backup.
                    pattern: ^((s3|gs|az)://[^/@\s]+(/.*)?|file:///.+)$
                    type: string
                type: object
                x-kubernetes-validations:
                - message: set only one of toTime and toRevision
                  rule: "!has(self.toTime) || !has(self.toRevision)"
              retention:
                description: >-
                  How much history to keep, such as 1h. The default is the cluster's
                  autoCompactionRetention.
                minLength: 2
                pattern: ^([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$
                type: string
              retentionRevisions:
                description: How many revisions of history to keep.
                format: int64
                minimum: 1
                type: integer
              reuseName:
                description: >-
                  Lets the new keyspace take the name of a deleted one, whose certificates are
                  then valid in it.
                type: boolean
              roles:
                default: []
                description: >-
                  The roles besides root. Once a user or a role is listed, the operator deletes
                  all others.
                items:
                  properties:
                    name:
                      description: The name by which users refer to the role.
                      maxLength: 63
                      pattern: ^[A-Za-z0-9_][A-Za-z0-9._-]*$
                      type: string
                      x-kubernetes-validations:
                      - message: the role root is built in
                        rule: self != 'root'
                    permissions:
                      default: []
                      description: The keys that the role may access.
                      items:
                        properties:
                          access:
                            description: What the role may do with the keys.
                            enum:
                            - read
                            - write
                            - readwrite
                            type: string
                          key:
                            description: A single key. Set either this or prefix.
                            minLength: 1
                            type: string
                          prefix:
                            description: An empty prefix covers all keys.
                            type: string
                        required:
                        - access
                        type: object
                        x-kubernetes-validations:
                        - message: set either key or prefix
                          rule: has(self.key) != has(self.prefix)
                      maxItems: 128
                      type: array
                  required:
                  - name
                  type: object
                maxItems: 128
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              secretName:
                description: >-
                  The Secret to create with the endpoints and root's certificate. The default is
                  NAME-keyspace.
                maxLength: 253
                pattern: ^[a-z0-9][a-z0-9.-]*$
                type: string
              users:
                default: []
                description: >-
                  Users besides root. Once a user or a role is listed, all that are not listed
                  are deleted.
                items:
                  properties:
                    name:
                      description: The name with which the user logs in.
                      maxLength: 63
                      pattern: ^[A-Za-z0-9_][A-Za-z0-9._-]*$
                      type: string
                      x-kubernetes-validations:
                      - message: the operator manages the user root; give another user the role root
                        rule: self != 'root'
                    passwordSecret:
                      description: A Secret with the user's password in `password`.
                      maxLength: 253
                      pattern: ^[a-z0-9][a-z0-9.-]*$
                      type: string
                    roles:
                      default: []
                      description: The names of the user's roles.
                      items:
                        minLength: 1
                        type: string
                      maxItems: 128
                      type: array
                      x-kubernetes-list-type: set
                    secretName:
                      description: The Secret to create with the endpoints and this user's certificate.
                      maxLength: 253
                      pattern: ^[a-z0-9][a-z0-9.-]*$
                      type: string
                  required:
                  - name
                  type: object
                maxItems: 128
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
                x-kubernetes-validations:
                - message: each user needs a secretName of its own
                  rule: >-
                    self.all(a, !has(a.secretName) || self.exists_one(b, has(b.secretName) &&
                    b.secretName == a.secretName))
              weight:
                description: The share of a member relative to other busy keyspaces. The default is 1.
                maximum: 1000
                minimum: 1
                type: integer
              zones:
                default: []
                description: >-
                  The zones that may store it. Such a keyspace is not in the cluster's backup;
                  set backupUrl.
                items:
                  pattern: ^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$
                  type: string
                maxItems: 32
                type: array
                x-kubernetes-list-type: set
            required:
            - cluster
            type: object
            x-kubernetes-validations:
            - message: set only one of retention and retentionRevisions
              rule: "!has(self.retention) || !has(self.retentionRevisions)"
            - message: restore applies only to a new keyspace; create another Keyspace
              rule: "!has(self.restore) || has(oldSelf.restore)"
          status:
            properties:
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
              created:
                description: >-
                  Whether the keyspace has existed. If it disappears, the operator does not
                  create it again.
                type: boolean
              endpoint:
                type: string
              managesUsers:
                description: >-
                  Whether the spec has ever listed users or roles. The operator then deletes all
                  others.
                type: boolean
              secrets:
                description: The Secrets that the operator has created, root's first.
                items:
                  type: string
                type: array
              state:
                description: As in `quorate keyspace list`.
                type: string
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: the name must have no dots and be at most 45 characters long
          rule: self.metadata.name.matches('^[a-z0-9-]{1,45}$')
        - message: every cluster already has the keyspace default; choose another name
          rule: self.metadata.name != 'default'
        - message: USER@KEYSPACE must fit the 64 characters of a certificate's common name
          rule: >-
            self.spec.users.all(user, !has(user.secretName) || size(user.name) +
            size(self.metadata.name) < 64)
    served: true
    storage: true
    subresources:
      status: {}
