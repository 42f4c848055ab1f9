{{- range $phase := list "pre" "post" }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "cairn.name" . }}-{{ $phase }}-hook
  labels: { {{ include "cairn.labels" . }} }
  annotations:
    helm.sh/hook: {{ $phase }}-upgrade,{{ $phase }}-rollback{{ if eq $phase "post" }},post-install{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    spec:
      {{- include "cairn.pod" . | nindent 6 }}
      restartPolicy: Never
      # A hook superseded by a later upgrade must stop sending commands promptly.
      terminationGracePeriodSeconds: 1
      containers:
        - name: resize
          image: {{ .Values.toolsImage }}
          imagePullPolicy: IfNotPresent
          {{- include "cairn.jobContainer" . | nindent 10 }}
          command:
            - sh
            - -c
            - | {{- .Files.Get "files/resize.sh" | trim | nindent 14 }}
          args: [resize, {{ $phase }}, {{ include "cairn.clientFlags" . }}]
          env:
            - { name: NAME, value: {{ include "cairn.name" . }} }
            - { name: NODES, value: {{ quote .Values.replicas }} }
            - { name: SHARDS, value: {{ quote .Values.shards }} }
            - { name: SHARD_DATABASES, value: {{ join " " .Values.shardDatabases | quote }} }
            - { name: REPLICAS_PER_SHARD, value: {{ min .Values.replicas .Values.replicasPerShard | quote }} }
            - { name: FORCE, value: {{ (.Values.rollout).force | default false | quote }} }
            - { name: MEMORY, value: {{ include "cairn.memory" . }} }
            {{- with include "cairn.clientEnv" . }}
            - {{ . }}
            {{- end }}
          volumeMounts: [{{ include "cairn.clientMount" . }}]
      volumes: [{{ include "cairn.clientVolume" . }}]
{{- end }}
{{- end }}
