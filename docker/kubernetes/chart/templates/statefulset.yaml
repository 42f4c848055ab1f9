{{- $name := include "cairn.name" . }}
{{- $secret := include "cairn.secret" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: { {{ include "cairn.labels" . }} }
  # The chart validates upgrades against these.
  annotations:
    cairn/replicas: {{ quote .Values.replicas }}
    cairn/shards: {{ quote .Values.shards }}
    cairn/persistence: {{ toJson .Values.persistence | squote }}
    {{- with include "cairn.restoreSource" . }}
    cairn/restored: {{ quote . }}
    {{- end }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # Bootstrap needs all initial nodes, so no pod may wait for another to be ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: {{ $name }} }
  template:
    metadata:
      labels: {{- merge (printf "{%s}" (include "cairn.labels" .) | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- $annotations := deepCopy .Values.podAnnotations }}
      {{- if or .Values.auth.password .Values.sentinel.password }}
      {{- $_ := include "cairn.passwordsHash" . | set $annotations "cairn/passwords" }}
      {{- end }}
      {{- with $annotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "cairn.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 60
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else if ne .Values.spread.machines "none" }}
      # The scheduler ignores the preferences below on machines without a zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: {{ $name }} }
      {{- end }}
      {{- if or (ne .Values.spread.machines "none") (ne .Values.spread.zones "none") }}
      topologySpreadConstraints:
        {{- range $key, $how := dict "kubernetes.io/hostname" .Values.spread.machines "topology.kubernetes.io/zone" .Values.spread.zones }}
        {{- if ne $how "none" }}
        - maxSkew: 1
          topologyKey: {{ $key }}
          whenUnsatisfiable: {{ eq $how "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: { app: {{ $name }} }
        {{- end }}
        {{- end }}
      {{- end }}
      {{- with .Values.restore.file }}
      initContainers:
        - name: restore
          {{- include "cairn.image" $ | nindent 10 }}
          args: [restore, --once, --new-cluster, --memory, {{ include "cairn.memory" $ }}, --from, {{ print "/backups/" . | quote }}]
          resources: {{- include "cairn.resources" $ | nindent 12 }}
          securityContext: {{ toJson $.Values.securityContext }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: backups, mountPath: /backups, readOnly: true }
      {{- end }}
      {{- if .Values.restore.from }}
      {{- include "cairn.s3Restore" . | nindent 6 }}
      {{- end }}
      containers:
        - name: cairn
          {{- include "cairn.image" . | nindent 10 }}
          {{- with .Values.options }}
          args:
            {{- range $option, $value := . }}
            {{- /* YAML reads yes and no as booleans, and Helm would print a million as 1e+06. */}}
            - --{{ $option }}
            - {{ if kindIs "bool" $value }}{{ ternary "yes" "no" $value | quote }}
              {{- else if kindIs "string" $value }}{{ quote $value }}
              {{- else }}{{ int64 $value | quote }}{{ end }}
            {{- end }}
          {{- end }}
          envFrom:
            - configMapRef: { name: {{ $name }}-members }
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: CAIRN_ADVERTISE, value: $(POD_NAME).{{ $name }}-peers }
            # Clients may be in another namespace.
            - { name: CAIRN_CLIENT_ADVERTISE, value: $(POD_NAME).{{ $name }}-peers.$(POD_NAMESPACE).svc }
            - name: CAIRN_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - { name: CAIRN_MEMORY, value: {{ include "cairn.memory" . }} }
            - name: CAIRN_CLUSTER_SECRET
              valueFrom: { secretKeyRef: { name: {{ $secret }}, key: cluster-secret } }
            {{- if .Values.auth.enabled }}
            - name: CAIRN_REQUIREPASS
              valueFrom: { secretKeyRef: { name: {{ $secret }}, key: password } }
            # An empty password in the Secret must not allow unauthenticated access.
            - { name: CAIRN_PROTECTED_MODE, value: "yes" }
            {{- if .Values.monitoring.podMonitor }}
            - name: CAIRN_METRICS_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ $secret }}, key: metrics-password } }
            {{- end }}
            {{- end }}
            {{- if .Values.tls.existingSecret }}
            - { name: CAIRN_PORT, value: "0" }
            - { name: CAIRN_TLS_PORT, value: "6379" }
            - { name: CAIRN_TLS_CERT_FILE, value: /tls/tls.crt }
            - { name: CAIRN_TLS_KEY_FILE, value: /tls/tls.key }
            - { name: CAIRN_TLS_CA_CERT_FILE, value: /tls/ca.crt }
            - { name: CAIRN_TLS_AUTH_CLIENTS, value: {{ ternary "yes" "no" .Values.tls.authClients | quote }} }
            {{- end }}
            {{- with .Values.sentinel }}
            {{- if .enabled }}
            - { name: CAIRN_SENTINEL_PORT, value: "26379" }
            - { name: CAIRN_SENTINEL_MASTER_NAME, value: {{ quote .masterName }} }
            {{- with and .auth (or .passwordKey (and .password "sentinel-password") (and $.Values.auth.enabled "password")) }}
            - name: CAIRN_SENTINEL_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ $secret }}, key: {{ quote . }} } }
            {{- end }}
            {{- end }}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: direct, containerPort: 7379 }
            - { name: http, containerPort: 8379 }
            - { name: peers, containerPort: 16379, protocol: UDP }
            {{- if .Values.sentinel.enabled }}
            - { name: sentinel, containerPort: 26379 }
            {{- end }}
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
          {{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}
          # The service routes new clients here until the endpoint's removal reaches every machine.
          lifecycle:
            preStop: { sleep: { seconds: 5 } }
          {{- end }}
          resources: {{- include "cairn.resources" . | nindent 12 }}
          securityContext: {{- toYaml .Values.securityContext | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- if .Values.tls.existingSecret }}
            - { name: tls, mountPath: /tls }
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      {{- $s3Volume := and .Values.restore.from (include "cairn.s3Volume" .) }}
      {{- if or (not .Values.persistence.enabled) $s3Volume .Values.tls.existingSecret .Values.restore.file .Values.extraVolumes }}
      volumes:
        {{- if not .Values.persistence.enabled }}
        - { name: data, emptyDir: { medium: Memory, sizeLimit: {{ include "cairn.quantity" (include "cairn.roomMi" .) }} } }
        {{- end }}
        {{- with .Values.tls.existingSecret }}
        - { name: tls, secret: { secretName: {{ . }} } }
        {{- end }}
        {{- with .Values.restore.existingClaim }}
        - { name: backups, persistentVolumeClaim: { claimName: {{ . }} } }
        {{- end }}
        {{- with $s3Volume }}
        - {{ . }}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
      {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.persistence.size }} } }
  {{- end }}
