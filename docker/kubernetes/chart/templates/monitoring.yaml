{{- $name := include "cairn.name" . }}
{{- $labels := merge (deepCopy .Values.monitoring.labels) (printf "{%s}" (include "cairn.labels" .) | fromYaml) }}
{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec:
  selector:
    matchLabels: { app: {{ $name }} }
  podMetricsEndpoints:
    - port: http
      relabelings:
        # The alerts and the dashboard expect this job.
        - { action: replace, targetLabel: job, replacement: cairn }
        # A pod's address changes with each restart.
        - { action: replace, targetLabel: instance, sourceLabels: [namespace, pod], separator: / }
      {{- if .Values.auth.enabled }}
      # HTTP is not encrypted, so this password reads only the metrics.
      basicAuth:
        username: { name: {{ $name }}-monitor, key: username }
        password: { name: {{ include "cairn.secret" . }}, key: metrics-password }
---
# The Prometheus Operator reads the username only from a Secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-monitor
  labels: {{ toJson $labels }}
data:
  username: {{ b64enc "metrics" }}
      {{- end }}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ toJson $labels }}
spec: {{- .Files.Get "files/monitoring/alerts.yml" | trim | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: {{ merge (dict "grafana_dashboard" "1") $labels | toJson }}
data:
  cairn.json: {{ .Files.Get "files/monitoring/grafana.json" | toJson }}
{{- end }}
