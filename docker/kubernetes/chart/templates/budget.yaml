{{- if and .Values.disruptionBudget (gt (int .Values.replicas) 1) -}}
# Every write needs two of a shard's three replicas.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "cairn.name" . }}
  labels: { {{ include "cairn.labels" . }} }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: {{ include "cairn.name" . }} }
{{- end }}
