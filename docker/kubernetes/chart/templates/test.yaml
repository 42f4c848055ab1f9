apiVersion: v1
kind: Pod
metadata:
  name: {{ include "cairn.name" . }}-test
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  {{- include "cairn.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: ready
      {{- include "cairn.image" . | nindent 6 }}
      {{- include "cairn.jobContainer" . | nindent 6 }}
      args: [health, --ready, --host, {{ include "cairn.name" . }}.{{ .Release.Namespace }}.svc, {{ include "cairn.clientFlags" . }}]
      env: [{{ include "cairn.clientEnv" . }}]
      volumeMounts: [{{ include "cairn.clientMount" . }}]
  volumes: [{{ include "cairn.clientVolume" . }}]
