# The image built by docker/build, in a registry that your cluster can pull from.
image:
  repository: cairn
  tag: ""
  pullPolicy: IfNotPresent
# Image for hooks and backup pruning. Needs sh, common Unix tools, getent and redis-cli.
toolsImage: redis:7.2-alpine
# For example [{ name: registry }].
imagePullSecrets: []
# Name of the Service and StatefulSet. Default: the release name, plus "-cairn" unless it contains "cairn".
fullnameOverride: ""

# Number of nodes: 1, or at least 3. Three tolerate one failure, five tolerate two.
replicas: 3
# Data memory limit per node, such as 512mb, 4gb or 1.5Gi.
memory: 1gb
# Number of shards, or `auto` to follow the data and the nodes.
# With one shard, every node holds all data. A sharded release cannot be set back to 1, but `auto` can return to it.
shards: 1
# Databases to shard by slot at once, for example [1, 2].
shardDatabases: []
# Replication factor when there are several shards.
replicasPerShard: 3
# Extra options from `cairn --help-all`, for example { maxmemory-policy: allkeys-lru }.
options: {}

auth:
  # If false, any pod that can reach the service can connect.
  enabled: true
  # Default: a random password, preserved across upgrades.
  password: ""
  # A Secret to use instead of the chart's, with the keys `password` and `cluster-secret`, and
  # `metrics-password` for monitoring.podMonitor.
  existingSecret: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt. If set, the client ports require TLS.
  existingSecret: ""
  # Require client certificates signed by ca.crt.
  authClients: false

sentinel:
  # Serve the Sentinel protocol on port 26379 of each node.
  enabled: false
  masterName: mymaster
  # Require a password on that port: the client password, unless `password` or `passwordKey` is set.
  auth: true
  password: ""
  # The key in auth.existingSecret that holds the Sentinel password.
  passwordKey: ""

# Immutable after installation (a Kubernetes restriction).
persistence:
  # If false, data lives in the pod's memory, and a replacement pod syncs from the other nodes.
  enabled: true
  # Empty: the default class. For persistent memory, use a class that mounts with -o dax, such as pmem-csi-sc-ext4.
  storageClass: ""
  # At least 1.25 times `memory`, plus 256Mi, plus 12Mi per shard. `auto` counts as 32 shards.
  size: 10Gi

# Access to the buckets of backup.to and restore.from.
s3:
  # Empty: Amazon S3.
  endpoint: ""
  region: ""
  # A Secret whose keys become variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and CAIRN_BACKUP_KEY.
  existingSecret: ""
  # A ServiceAccount with an IAM role, instead of access keys.
  serviceAccountName: ""
  # A Secret with ca.crt, for an endpoint with a private CA.
  caSecret: ""

backup:
  # s3://BUCKET/PREFIX. Use a separate prefix for each release.
  to: ""
  # Upload to `to` continuously, so that any second can be restored.
  continuous: false
  # Retention of all backups in `to`, such as 12h or 30d. Empty: the continuous backup deletes only its own, after 7d.
  retention: ""
  # Upload without CAIRN_BACKUP_KEY, so that whoever can read the bucket gets all data and password hashes.
  unencrypted: false
  # Resources for pods that upload to S3.
  resources:
    requests: { cpu: 100m, memory: 256Mi }
  # Cron schedule, for example "0 4 * * *". Empty disables scheduled backups.
  schedule: ""
  # The PersistentVolumeClaim for scheduled backups, which otherwise go to `to`. Use a separate one for each release.
  existingClaim: ""
  # Number of scheduled backups to retain.
  keep: 14
  # A scheduled backup fails after this long, so that a stuck one does not block later ones.
  deadlineSeconds: 21600

# Initialize a new release from a backup.
restore:
  # s3://BUCKET/PREFIX. Each node restores its part. Clear this once the release is ready.
  from: ""
  # A time such as "2027-01-31T04:00:00Z". A single node defaults to the newest restore point.
  at: ""
  # Required if several timelines cover that time. `cairn restore --list` shows them.
  timeline: ""
  # Alternatively, a backup file for a single node.
  existingClaim: ""
  file: ""

monitoring:
  # A PodMonitor for the Prometheus Operator.
  podMonitor: false
  # A PrometheusRule. It covers all nodes that a Prometheus scrapes, so enable it in only one release.
  alerts: false
  # A dashboard ConfigMap for the Grafana chart's sidecar. Enable it in only one release.
  dashboard: false
  # Labels by which your Prometheus selects these resources.
  labels: {}

service:
  type: ClusterIP
  annotations: {}

# Topology spread: `preferred`, `required` (a pod stays pending if it cannot be satisfied) or `none`.
spread:
  zones: preferred
  machines: preferred
# A PodDisruptionBudget that allows one eviction at a time. Not created for a single node.
disruptionBudget: true
rollout:
  # An upgrade waits while a pod is down or a replica is being rebuilt. true restarts pods regardless.
  force: false

# Memory requests and limits are derived from `memory` unless set here.
resources:
  requests: { cpu: 500m }
# Resources for hooks, backups to a volume and the test.
jobResources:
  requests: { cpu: 50m, memory: 64Mi }
  limits: { memory: 512Mi }

# These also apply to job pods.
nodeSelector: {}
tolerations: []
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }

# These apply only to node pods.
affinity: {}
priorityClassName: ""
podLabels: {}
podAnnotations: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
