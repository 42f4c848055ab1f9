{{- $name := include "cairn.name" . -}}
# The client service. Any pod accepts any command.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: { {{ include "cairn.labels" . }} }
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: { app: {{ $name }} }
  ports:
    - { name: redis, port: 6379, targetPort: redis }
    - { name: direct, port: 7379, targetPort: direct }
    {{- if .Values.sentinel.enabled }}
    - { name: sentinel, port: 26379, targetPort: sentinel }
    {{- end }}
---
# Headless service for peer discovery. Includes pods that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels: { {{ include "cairn.labels" . }} }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: {{ $name }} }
  ports:
    - { name: peers, port: 16379, protocol: UDP }
    - { name: http, port: 8379 }
