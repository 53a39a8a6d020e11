# docs/reference/helm.md takes a release through its life. values.schema.json checks these values.

# Begins the name of every object. The default is the name of the release. It cannot change later.
name: ""
# The name of the cluster in its certificates. It cannot change later.
cluster: flotilla
# The DNS domain of Kubernetes. It cannot change later.
clusterDomain: cluster.local

# `scripts/package.sh image` builds it. Push it to a registry that your nodes can reach.
image: flotilla:latest
imagePullPolicy: IfNotPresent
imagePullSecrets: []
# After a new image, the cluster stays at the last release's upgrade level, so that `helm rollback` to that release works. To turn the new
# features on, set this to the top level that `flotilla cluster upgrade` shows. That cannot be undone. A new cluster begins at the top.
# Whatever this value, the first pod of 0.11 finalizes level 10, which ends the way back to 0.9. Pods older than 0.10 must get 0.10 first.
upgradeLevel: 0

# The step to take after the loss of most volumes ("recover") or of all ("restore --from=LOCATION"), with its flags. Without --confirm=TIME it
# only shows a plan. A confirmation counts once, and for an hour. See docs/reference/helm.md#disasters.
# The value is a command line of `flotilla kubernetes`, split at spaces. With --set, write a comma as \,
# The job has the nodes' extra volumes, variables and memory limit. A failed one stays for ten minutes, and a restore holds the first claim meanwhile.
disaster: ""

# The number of nodes. Lowering it removes nodes from the cluster, after their replicas have moved. Do not use `kubectl scale`.
# With fewer than 3, every keyspace stops while any pod restarts or is drained.
replicas: 3

# Each of these keyspaces is made if it is new, and gets the Secret NAME-keyspace-KEYSPACE for its clients. A lost one is not made again.
# Taking one off the list deletes nothing, but ends the renewals of that Secret, unless cert-manager makes them.
keyspaces: []

# The controller gives each Keyspace resource a keyspace and Secrets (docs/kubernetes.md), and renews the release's own certificates.
controller:
  # If nobody may apply the CustomResourceDefinition, set this to false and use the value keyspaces.
  enabled: true
  # What the resources of one namespace may take together, with shards and retained keyspaces. Changes need no restart.
  #   keyspaces  how many it may have. With 0 under default, only the listed namespaces get any.
  #   storage    the sum of quota times replicas, read replicas included. A keyspace that is larger than its quota counts with its size.
  #   quota      the largest quota of one keyspace. An entry that sets storage without it has no such limit.
  #   adopt      the names that spec.existingKeyspace may give.
  #   trust      the SHA-256 fingerprints of the CAs that spec.trust may give. The first keyspace to trust a CA gets its clients.
  #   reclaim    true lets a resource take its keyspace back although its record or annotation is lost, or its namespace was created again.
  # By default, storage and quota are what storage.size can hold: 12Gi and 3Gi for three volumes of 20Gi, or 72Gi and 18Gi for three of 100Gi.
  # One keyspace of 2Gi is always allowed. During a change the old and the new values must both fit, so lower one before you raise another.
  limits:
    default: {keyspaces: 10}
    # Exceptions, such as {shop: {keyspaces: 500, storage: 4Ti, quota: 8Gi, adopt: [legacy]}}.
    namespaces: {}
  # With a list, the controller serves only these namespaces, which must exist, and gets a Role in each instead of a ClusterRole.
  # The release is then the default in them, so give spec.cluster if another serves them too.
  watchNamespaces: []
  # Adds Keyspace resources to Kubernetes' roles view, edit and admin, so that the users of a namespace can create their own.
  selfService: false
  # Whether this release installs and upgrades the CustomResourceDefinition. auto: unless it exists and is not this release's.
  crd: auto
  # Whether this release takes resources without spec.cluster. auto: unless another release already does.
  # auto sees no other release under Argo CD, or within one parent chart. There, set this and crd to false in all releases but one.
  defaultCluster: auto
  # How much history a resource keeps if neither it nor the cluster sets compaction: a duration, "10000 revisions", or off.
  # Kamaji needs it, because it switches the API server's own compaction off unless the DataStore is exclusive.
  compaction: 1h
  # How long the resources' certificates are valid, such as 30d. The default is certificates.validityDays.
  validity: ""
  # The HOST:PORT that tenants are told to dial, if it is not the Service. Add HOST to certificates.hosts.
  address: ""
  # If settings.etcd-cert is from another CA, that CA's certificate in PEM, which tenants then get to verify the nodes.
  serverCA: ""
  # One is active at a time. Keyspaces keep serving while none runs.
  replicas: 1
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}
  podLabels: {}
  podAnnotations: {}

# The pods of all jobs: those that Helm runs around an installation, an upgrade and an uninstall, and those of the CronJob.
jobs:
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    # Unless you set memory, it is 256Mi, and 512Mi for the uninstall.
    limits: {}
  podLabels: {}
  podAnnotations: {}

# Further flags of `flotilla serve`, such as {etcd-watch-progress-interval: 5s, etcd-passwords: true}.
# If one keyspace ends the nodes at each start, {leave-closed: "team-a"} starts them without it (docs/reference/recovery.md).
settings: {}

# The budget of the keyspaces follows the memory limit. See docs/reference/sizing.md.
resources:
  requests: {cpu: 250m}
  limits: {memory: 2Gi}

# Kubernetes does not let these change later. To enlarge the volumes, edit their claims, and raise controller.limits.
storage:
  size: 20Gi
  # The default is the default class of Kubernetes. Every write waits for a sync, so choose fast disks.
  className: ""

certificates:
  # Further names and addresses under which clients reach the nodes, such as that of a load balancer, or *.etcd.example.com.
  hosts: []
  # Below 21, the controller renews after a third of this time.
  validityDays: 90
  # The controller renews the release's certificates every week. Without it, or with another schedule here, a CronJob does.
  # That must happen within three quarters of validityDays, or the nodes may warn.
  renewSchedule: "17 3 * * 0"
  # With a name, this issuer of cert-manager makes and renews the certificates. It must sign URIs and put ca.crt into the Secrets,
  # as a CA issuer does. With the controller it must allow *.NAMESPACE.svc, for shards. Keyspace resources have CAs of their own.
  issuerRef: {name: "", kind: Issuer, group: cert-manager.io}

# The service for etcd's clients. For those outside Kubernetes, choose LoadBalancer, and add its name or address to certificates.hosts.
service:
  type: ClusterIP
  annotations: {}

# How long a pod that an update or a drain ends goes on running while the cluster is not whole. 0 stops it at once.
# `kubectl delete pod --grace-period=30` shortens the wait for one pod.
waitForWholeSeconds: 600

# Two nodes on one machine fail together. Set this to false only to try the chart on fewer machines than replicas.
onePodPerMachine: true
# Replaces the affinity that onePodPerMachine gives.
affinity: {}
# ScheduleAnyway prefers an even spread over the zones. DoNotSchedule demands it, and machines with a zone.
# A node's zone is its machine's label topology.kubernetes.io/zone. Before Kubernetes 1.35 pods are not told it, so the nodes have no zone.
zoneSpread: ScheduleAnyway
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# For files that settings or variables name, such as etcd-cert, and for a backup's directory. A restore in a pod builds the keyspace in
# /tmp, which is an emptyDir unless you mount something there.
# Also for the credentials of `keyspace follow`: see docs/reference/follow.md.
extraVolumes: []
extraVolumeMounts: []
# Further env and envFrom of the nodes, and so of `kubectl exec`, such as [{secretRef: {name: s3}}] for the key of the backup's bucket.
extraEnv: []
extraEnvFrom: []

# The account of the nodes, to which a cloud can give rights to the backup's bucket. They get no token for the API of Kubernetes.
serviceAccount:
  # Makes the account, with these annotations. The account NAME-disaster gets them too, so a cloud's role must trust both.
  create: false
  annotations: {}
  # Only the nodes use this name. The default is NAME-node with create, and otherwise the namespace's default account.
  name: ""

# These also hold for the controller and the jobs. They meet the Pod Security Standard "restricted".
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

monitoring:
  # These two need the Prometheus Operator. The rules cover every release, so turn them on in one only.
  podMonitor: false
  rules: false
  # Where the alerts' runbook links find the manual. Every node serves it, so the default works after kubectl port-forward POD 7480.
  docsURL: https://localhost:7480/docs
  # A ConfigMap with the label grafana_dashboard, which Grafana's sidecar loads.
  dashboard: false
  # Labels by which your Prometheus selects the monitor and the rules.
  labels: {}
