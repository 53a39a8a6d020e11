# A test in deploy/controller/internal/v1alpha1 compares these fields with the Go types.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: keyspaces.flotilla.dev
spec:
  group: flotilla.dev
  scope: Namespaced
  names: {kind: Keyspace, listKind: KeyspaceList, plural: keyspaces, singular: keyspace}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
        - {name: Reason, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].reason'}
        - {name: Endpoint, type: string, jsonPath: .status.endpoint}
        - {name: Size, type: string, jsonPath: .status.size}
        - {name: Quota, type: string, jsonPath: .status.quota}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Keyspace, type: string, jsonPath: .status.keyspace, priority: 1}
        - {name: Expiry, type: string, jsonPath: .status.certificateExpiry, priority: 1}
      schema:
        openAPIV3Schema:
          description: A Keyspace is an etcd of its own in a flotilla cluster, with Secrets for its clients.
          type: object
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              default: {}
              x-kubernetes-validations:
                - rule: "has(self.cluster) == has(oldSelf.cluster) && (!has(self.cluster) || self.cluster == oldSelf.cluster)"
                  message: cluster cannot change, because the data would not move
                - rule: >-
                    has(self.existingKeyspace) == has(oldSelf.existingKeyspace) &&
                    (!has(self.existingKeyspace) || self.existingKeyspace == oldSelf.existingKeyspace)
                  message: existingKeyspace cannot change, because the data would not move
              properties:
                cluster:
                  description: NAMESPACE/NAME of the flotilla release. Without it, the default release takes the resource. It cannot change.
                  type: string
                  maxLength: 127
                  pattern: '^[-a-z0-9]+/[-a-z0-9]+$'
                existingKeyspace:
                  description: The name of a keyspace to adopt instead of creating one, such as one that follows an etcd. The operator must allow it for this namespace. It cannot change.
                  type: string
                  maxLength: 63
                  pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'
                quota:
                  description: The limit for keys, history and leases, such as 8Gi or 8G. The default is 2Gi, and an adopted keyspace keeps its own.
                  x-kubernetes-int-or-string: true
                forceQuota:
                  description: Lowers the quota even below the keyspace's size, which stops its writes. Remove it afterwards. Each shard has its own.
                  type: boolean
                settings:
                  description: >-
                    The settings of `flotilla keyspace set`, such as replication and compaction. They apply to the shards too.
                    One that you remove is reset, and one that was never here stays as the operator has set it.
                    Only the operator can switch audit-writes off, or raise a limit such as write-rate.
                  type: object
                  maxProperties: 16
                  # YAML reads an unquoted `off` as a boolean, so the values have no fixed type.
                  additionalProperties: {x-kubernetes-preserve-unknown-fields: true}
                trust:
                  description: Further CAs whose client certificates the keyspace accepts. The operator must allow each for this namespace. One that you remove is distrusted.
                  type: array
                  maxItems: 8
                  items:
                    type: object
                    required: [pem]
                    properties:
                      pem: {description: The certificate of the CA., type: string, maxLength: 32768}
                deletionPolicy:
                  description: What happens to the data when the resource is deleted. Access is revoked in both cases.
                  type: string
                  enum: [Retain, Delete]
                  default: Retain
                shards:
                  description: >-
                    Further keyspaces that the same certificates reach at other addresses, for --etcd-servers-overrides.
                    The endpoints in status.shards resolve only inside Kubernetes. From outside, dial KEYSPACE.DOMAIN, and put *.DOMAIN
                    into DNS and the chart's certificates.hosts. A shard that you remove loses its access and keeps its data,
                    whatever the deletionPolicy. Add it again to get it back.
                  type: array
                  maxItems: 8
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items:
                    type: object
                    required: [name]
                    properties:
                      name: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
                      quota: {description: The quota of the shard. The default is 2Gi., x-kubernetes-int-or-string: true}
                      forceQuota: {description: Lowers the quota even below the size of the shard., type: boolean}
                secrets:
                  description: The Secrets to write in this namespace. The default is one named RESOURCE-etcd-client, in the format TLS.
                  type: array
                  maxItems: 8
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items:
                    type: object
                    required: [name]
                    properties:
                      name:
                        description: The name of the Secret. With the format ClusterAPI it is the name of the Cluster, which gets two Secrets.
                        type: string
                        maxLength: 253
                      format:
                        description: >-
                          Chooses the keys. TLS, the default, has ca.crt, tls.crt, tls.key and endpoint, which fit Karmada, kcp and vCluster.
                          Kamaji has ca.key too. HyperShift has etcd-client-ca.crt, etcd-client.crt, etcd-client.key and endpoint.
                          ClusterAPI has tls.crt and tls.key in NAME-apiserver-etcd-client, and the CA as tls.crt in NAME-etcd.
                        type: string
                        enum: [TLS, HyperShift, ClusterAPI, Kamaji]
                      keys:
                        description: Renames keys, from the format's name to yours.
                        type: object
                        maxProperties: 8
                        additionalProperties: {type: string, maxLength: 253}
                      validityDays:
                        description: How long the certificate is valid. The default is that of the release.
                        type: integer
                        minimum: 1
                        maximum: 730
            status:
              type: object
              # Helm and Flux take a resource without a status for ready. With this one, they wait for a controller.
              default: {observedGeneration: -1}
              properties:
                observedGeneration: {type: integer, format: int64}
                cluster: {description: NAMESPACE/NAME of the release that has taken the resource., type: string}
                keyspace: {description: The name of the keyspace in flotilla., type: string}
                endpoint: {description: The URL for clients., type: string}
                address: {description: The endpoint without its scheme., type: string}
                size: {description: What counts against the quota. It is rounded., type: string}
                quota: {description: The quota in effect., type: string}
                certificateExpiry: {description: When the first certificate in the Secrets expires., type: string, format: date-time}
                shards:
                  type: array
                  items:
                    type: object
                    properties:
                      name: {type: string}
                      keyspace: {type: string}
                      endpoint: {type: string}
                      address: {type: string}
                      size: {type: string}
                      quota: {type: string}
                conditions:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: {type: string}
                      status: {type: string}
                      reason: {type: string}
                      message: {type: string}
                      observedGeneration: {type: integer, format: int64}
                      lastTransitionTime: {type: string, format: date-time}
