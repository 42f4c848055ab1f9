{{- if .Values.backup.continuous -}}
{{- $name := print (include "cairn.name" .) "-uploader" -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: { {{ include "cairn.labels" . }} }
spec:
  # During an update, the new uploader waits until the old one has stopped.
  replicas: 1
  selector:
    matchLabels: { app: {{ $name }} }
  template:
    metadata:
      labels: { app: {{ $name }} }
      {{- with .Values.auth.password }}
      annotations: { cairn/passwords: {{ include "cairn.passwordsHash" $ | quote }} }
      {{- end }}
    spec:
      {{- include "cairn.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 60
      {{- include "cairn.s3Backup" . | nindent 6 }}
{{- end }}
