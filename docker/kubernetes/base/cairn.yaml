# docker/kubernetes/render makes this file from the chart.
---
# Every write needs two of a shard's three replicas.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: cairn
  labels: { app: cairn, app.kubernetes.io/name: cairn, app.kubernetes.io/instance: "cairn" }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: cairn }
---
# Bootstrap settings for new nodes. Kept out of the pod template, so that a change restarts no pods.
apiVersion: v1
kind: ConfigMap
metadata:
  name: cairn-members
  labels: { app: cairn, app.kubernetes.io/name: cairn, app.kubernetes.io/instance: "cairn" }
data:
  CAIRN_JOIN: cairn-0.cairn-peers:16379,cairn-1.cairn-peers:16379,cairn-2.cairn-peers:16379
  CAIRN_EXPECT: "3"
  CAIRN_SHARDS: "1"
  CAIRN_REPLICAS: "3"
---
# The client service. Any pod accepts any command.
apiVersion: v1
kind: Service
metadata:
  name: cairn
  labels: { app: cairn, app.kubernetes.io/name: cairn, app.kubernetes.io/instance: "cairn" }
spec:
  type: ClusterIP
  selector: { app: cairn }
  ports:
    - { name: redis, port: 6379, targetPort: redis }
    - { name: direct, port: 7379, targetPort: direct }
---
# Headless service for peer discovery. Includes pods that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  name: cairn-peers
  labels: { app: cairn, app.kubernetes.io/name: cairn, app.kubernetes.io/instance: "cairn" }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: cairn }
  ports:
    - { name: peers, port: 16379, protocol: UDP }
    - { name: http, port: 8379 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cairn
  labels: { app: cairn, app.kubernetes.io/name: cairn, app.kubernetes.io/instance: "cairn" }
  # The chart validates upgrades against these.
  annotations:
    cairn/replicas: "3"
    cairn/shards: "1"
    cairn/persistence: '{"enabled":true,"size":"10Gi","storageClass":""}'
spec:
  serviceName: cairn-peers
  replicas: 3
  # Bootstrap needs all initial nodes, so no pod may wait for another to be ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: cairn }
  template:
    metadata:
      labels:
        app: cairn
        app.kubernetes.io/instance: cairn
        app.kubernetes.io/name: cairn
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 60
      # The scheduler ignores the preferences below on machines without a zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: cairn }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: cairn }
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: cairn }
      containers:
        - name: cairn
          image: cairn
          imagePullPolicy: IfNotPresent
          command: [/cairn]
          envFrom:
            - configMapRef: { name: cairn-members }
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: CAIRN_ADVERTISE, value: $(POD_NAME).cairn-peers }
            # Clients may be in another namespace.
            - { name: CAIRN_CLIENT_ADVERTISE, value: $(POD_NAME).cairn-peers.$(POD_NAMESPACE).svc }
            - name: CAIRN_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - { name: CAIRN_MEMORY, value: 1gb }
            - name: CAIRN_CLUSTER_SECRET
              valueFrom: { secretKeyRef: { name: cairn, key: cluster-secret } }
            - name: CAIRN_REQUIREPASS
              valueFrom: { secretKeyRef: { name: cairn, key: password } }
            # An empty password in the Secret must not allow unauthenticated access.
            - { name: CAIRN_PROTECTED_MODE, value: "yes" }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: direct, containerPort: 7379 }
            - { name: http, containerPort: 8379 }
            - { name: peers, containerPort: 16379, protocol: UDP }
          # A node does not respond while it waits for its peers.
          startupProbe:
            exec: { command: [/cairn, health] }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 300
          livenessProbe:
            exec: { command: [/cairn, health] }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            exec: { command: [/cairn, health, --ready] }
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 1536Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: data, mountPath: /data }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
