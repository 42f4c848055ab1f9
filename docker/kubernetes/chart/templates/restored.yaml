{{- if .Values.restore.from -}}
# Records that the restore is over: see files/restore.sh. It is created after the post hook has reached the cluster.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "cairn.name" . }}-restored
  labels: { {{ include "cairn.labels" . }} }
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-weight: "1"
data:
  source: {{ include "cairn.restoreSource" . | quote }}
{{- end }}
