{{- $name := include "cairn.name" . -}}
# Bootstrap settings for new nodes. Kept out of the pod template, so that a change restarts no pods.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-members
  labels: { {{ include "cairn.labels" . }} }
data:
  CAIRN_JOIN: {{ range until (int .Values.replicas) }}{{ if . }},{{ end }}{{ $name }}-{{ . }}.{{ $name }}-peers:16379{{ end }}
  CAIRN_EXPECT: {{ quote .Values.replicas }}
  CAIRN_SHARDS: {{ quote .Values.shards }}
  {{- with .Values.shardDatabases }}
  CAIRN_SHARD_DATABASES: {{ join "," . | quote }}
  {{- end }}
  CAIRN_REPLICAS: {{ quote .Values.replicasPerShard }}
