# A test in crates/operator checks that this schema and the operator's types have the same fields.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: keyspaces.quorate.io
spec:
  group: quorate.io
  scope: Namespaced
  names:
    kind: Keyspace
    plural: keyspaces
    singular: keyspace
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
        - {name: Cluster, type: string, jsonPath: .spec.cluster}
        - {name: Secret, type: string, jsonPath: '.status.secrets[0]'}
        - {name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Progressing")].reason'}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Detail, type: string, priority: 1, jsonPath: '.status.conditions[?(@.type=="Progressing")].message'}
      schema:
        openAPIV3Schema:
          description: A keyspace, which is a complete etcd inside a QuorateCluster. It has the name of this resource.
          type: object
          required: [spec]
          x-kubernetes-validations:
            - rule: self.metadata.name.matches('^[a-z0-9-]{1,45}$')
              message: the name must have no dots and be at most 45 characters long
            - rule: self.metadata.name != 'default'
              message: every cluster already has the keyspace default; choose another name
            - rule: self.spec.users.all(user, !has(user.secretName) || size(user.name) + size(self.metadata.name) < 64)
              message: USER@KEYSPACE must fit the 64 characters of a certificate's common name
          properties:
            spec:
              type: object
              required: [cluster]
              x-kubernetes-validations:
                - rule: "!has(self.retention) || !has(self.retentionRevisions)"
                  message: set only one of retention and retentionRevisions
                - rule: "!has(self.restore) || has(oldSelf.restore)"
                  message: restore applies only to a new keyspace; create another Keyspace
              properties:
                cluster:
                  description: The name of a QuorateCluster in the same namespace.
                  type: string
                  pattern: '^[a-z][a-z0-9-]*$'
                  maxLength: 45
                  x-kubernetes-validations:
                    - rule: self == oldSelf
                      message: a keyspace cannot move to another cluster
                replicas:
                  description: The number of copies. The default is 3, or 1 in a cluster with one member.
                  type: integer
                  minimum: 1
                  maximum: 7
                zones:
                  description: The zones that may store it. Such a keyspace is not in the cluster's backup; set backupUrl.
                  type: array
                  x-kubernetes-list-type: set
                  maxItems: 32
                  items: {type: string, pattern: '^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$'}
                  default: []
                quota:
                  description: The size at which the keyspace raises its NOSPACE alarm, such as 2Gi.
                  type: string
                  pattern: '^[1-9][0-9]{0,6}[MGT]i?$'
                leaderZone:
                  description: The zone in which the leader should be. The default is any.
                  type: string
                  maxLength: 63
                weight:
                  description: The share of a member relative to other busy keyspaces. The default is 1.
                  type: integer
                  minimum: 1
                  maximum: 1000
                rateLimit:
                  description: The calls per second that each replica accepts.
                  type: integer
                  minimum: 1
                  maximum: 1000000000
                retention:
                  description: How much history to keep, such as 1h. The default is the cluster's autoCompactionRetention.
                  type: string
                  pattern: '^([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$'
                  minLength: 2
                retentionRevisions:
                  description: How many revisions of history to keep.
                  type: integer
                  format: int64
                  minimum: 1
                backupUrl:
                  description: An archive of its own, besides the cluster's. It uses the cluster's credentials.
                  type: string
                  pattern: '^(s3|gs|az)://[^/@\s]+(/.*)?$'
                roles:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  maxItems: 128
                  default: []
                  items:
                    type: object
                    required: [name]
                    properties:
                      name:
                        type: string
                        pattern: '^[A-Za-z0-9_][A-Za-z0-9._-]*$'
                        maxLength: 63
                        x-kubernetes-validations:
                          - rule: self != 'root'
                            message: the role root is built in
                      permissions:
                        type: array
                        maxItems: 128
                        default: []
                        items:
                          type: object
                          required: [access]
                          x-kubernetes-validations:
                            - rule: has(self.key) != has(self.prefix)
                              message: set either key or prefix
                          properties:
                            access: {type: string, enum: [read, write, readwrite]}
                            key: {type: string, minLength: 1}
                            prefix:
                              description: An empty prefix covers all keys.
                              type: string
                users:
                  description: Users besides root. Once a user or a role is listed, all that are not listed are deleted.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  maxItems: 128
                  default: []
                  x-kubernetes-validations:
                    - rule: >-
                        self.all(a, !has(a.secretName) ||
                        self.exists_one(b, has(b.secretName) && b.secretName == a.secretName))
                      message: each user needs a secretName of its own
                  items:
                    type: object
                    required: [name]
                    properties:
                      name:
                        type: string
                        pattern: '^[A-Za-z0-9_][A-Za-z0-9._-]*$'
                        maxLength: 63
                        x-kubernetes-validations:
                          - rule: self != 'root'
                            message: the operator manages the user root; give another user the role root
                      roles:
                        type: array
                        x-kubernetes-list-type: set
                        maxItems: 128
                        items: {type: string, minLength: 1}
                        default: []
                      passwordSecret:
                        description: A Secret with the user's password in `password`.
                        type: string
                        pattern: '^[a-z0-9][a-z0-9.-]*$'
                        maxLength: 253
                      secretName:
                        description: The Secret to create with the endpoints and this user's certificate.
                        type: string
                        pattern: '^[a-z0-9][a-z0-9.-]*$'
                        maxLength: 253
                restore:
                  description: A backup from which the new keyspace starts. It has no effect afterwards.
                  type: object
                  x-kubernetes-validations:
                    - rule: "!has(self.toTime) || !has(self.toRevision)"
                      message: set only one of toTime and toRevision
                  properties:
                    url:
                      description: An archive or a snapshot file. The default is the cluster's backup.
                      type: string
                      pattern: '^(s3|gs|az)://[^/@\s]+(/.*)?$'
                    keyspace:
                      description: The keyspace to take from a cluster's archive. The default is this one's name.
                      type: string
                      pattern: '^[a-z0-9-]{1,63}$'
                    toTime:
                      description: Restores the state at this time. By default, everything that is archived.
                      type: string
                      format: date-time
                    toRevision:
                      description: Restores this revision of the keyspace.
                      type: integer
                      format: int64
                      minimum: 1
                    timeline:
                      description: Chooses among the archive's timelines, as listed by `quorate backup list`.
                      type: string
                secretName:
                  description: The Secret to create with the endpoints and root's certificate. The default is NAME-keyspace.
                  type: string
                  pattern: '^[a-z0-9][a-z0-9.-]*$'
                  maxLength: 253
                deletionPolicy:
                  description: Whether deleting this resource deletes the keyspace and its data.
                  type: string
                  enum: [Retain, Delete]
                  default: Retain
            status:
              type: object
              properties:
                created:
                  description: Whether the keyspace has existed. If it disappears, the operator does not create it again.
                  type: boolean
                state:
                  description: As in `quorate keyspace list`.
                  type: string
                endpoint:
                  type: string
                secrets:
                  description: The Secrets that the operator has created, root's first.
                  type: array
                  items: {type: string}
                managesUsers:
                  description: Whether the spec has ever listed users or roles. The operator then deletes all others.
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
