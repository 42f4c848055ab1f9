# The image that docker/build makes, in a registry that your machines pull from.
image:
  repository: cairn
  tag: ""
  pullPolicy: IfNotPresent
# The hooks and the deletion of old backups run in this image.
# It needs sh with the usual tools, getent and redis-cli.
toolsImage: redis:7.2-alpine
# For example [{ name: registry }].
imagePullSecrets: []
# The name of the service and the StatefulSet. Empty: the release's, with "-cairn" unless it has that word.
fullnameOverride: ""

# Nodes: 1, or 3 and more. Three go on without one, five without two.
replicas: 3
# The limit for the data of each node, such as 512mb, 4gb or 1.5Gi.
memory: 1gb
# With one shard every node holds all data. More shards spread them for good, and limit commands with several keys.
shards: 1
# Nodes that hold each of several shards.
replicasPerShard: 3
# Further options of `cairn --help`, for example { maxmemory-policy: allkeys-lru }.
options: {}

auth:
  # Without a password every pod that reaches the service may connect.
  enabled: true
  # Empty: a random one, which upgrades keep.
  password: ""
  # A Secret of yours in place of the chart's, with the keys `password` and `cluster-secret`.
  existingSecret: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt. With it the ports for clients speak only TLS.
  existingSecret: ""
  # Clients must show a certificate of ca.crt.
  authClients: false

sentinel:
  # Each node answers as a Sentinel on port 26379.
  enabled: false
  masterName: mymaster
  # That port asks for a password: the clients', unless `password` or `passwordKey` gives another.
  auth: true
  password: ""
  # The key of auth.existingSecret that holds it.
  passwordKey: ""

# Kubernetes lets no upgrade change these.
persistence:
  # false keeps the data in the pod's memory. The other nodes fill its successor.
  enabled: true
  # Empty: the default class. For persistent memory name one that mounts with -o dax, such as pmem-csi-sc-ext4.
  storageClass: ""
  size: 10Gi

backup:
  # In cron's form, for example "0 4 * * *". Empty: no backups.
  schedule: ""
  # The PersistentVolumeClaim that gets the files. Give each release its own.
  existingClaim: ""
  # The newest so many files stay.
  keep: 14

# A new release of one node begins with this backup.
restore:
  existingClaim: ""
  file: ""

monitoring:
  # A PodMonitor for the Prometheus Operator.
  podMonitor: false
  # A PrometheusRule. It covers all nodes that a Prometheus scrapes, so one release needs it.
  alerts: false
  # A ConfigMap for the sidecar of Grafana's chart. One release needs it.
  dashboard: false
  # The labels by which your Prometheus selects these.
  labels: {}

service:
  type: ClusterIP
  annotations: {}

# Pods spread evenly: `preferred`, `required` (a pod rather waits) or `none`.
spread:
  zones: preferred
  machines: preferred
# Evictions take one node at a time. A release of one node has no budget.
disruptionBudget: true
rollout:
  # An upgrade waits while a pod is down or a replica is being rebuilt. true restarts pods regardless.
  force: false

# Requests and limits for memory follow from `memory`, unless they are given here.
resources:
  requests: { cpu: 500m }
# Of hooks, backups and the test.
jobResources:
  requests: { cpu: 50m, memory: 64Mi }
  limits: { memory: 512Mi }

# These hold for the pods of jobs too.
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

# These hold for the nodes alone.
affinity: {}
priorityClassName: ""
podLabels: {}
podAnnotations: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
