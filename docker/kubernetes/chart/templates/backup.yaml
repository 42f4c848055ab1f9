{{- if .Values.backup.schedule -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "cairn.name" . }}-backup
  labels: { {{ include "cairn.labels" . }} }
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      activeDeadlineSeconds: {{ .Values.backup.deadlineSeconds | default 21600 | int64 }}
      template:
        spec:
          {{- include "cairn.pod" . | nindent 10 }}
          restartPolicy: Never
          {{- if not .Values.backup.existingClaim }}
          {{- include "cairn.s3Backup" . | nindent 10 }}
          {{- else }}
          # Old backups are deleted only after the new one is complete.
          initContainers:
            - name: backup
              {{- include "cairn.image" . | nindent 14 }}
              {{- include "cairn.jobContainer" . | nindent 14 }}
              args: [backup, --to, /backups, --host, {{ include "cairn.name" . }}.{{ .Release.Namespace }}.svc, {{ include "cairn.clientFlags" . }}]
              env: [{{ include "cairn.clientEnv" . }}]
              volumeMounts: [{ name: backups, mountPath: /backups }, {{ include "cairn.clientMount" . }}]
          containers:
            - name: prune
              image: {{ .Values.toolsImage }}
              imagePullPolicy: IfNotPresent
              {{- include "cairn.jobContainer" . | nindent 14 }}
              workingDir: /backups
              command: [sh, -ec, "ls -r cairn-[0-9]*Z*.backup | tail -n +{{ add1 .Values.backup.keep }} | xargs rm -f; ls cairn-*.backup"]
              volumeMounts: [{ name: backups, mountPath: /backups }]
          volumes:
            - { name: backups, persistentVolumeClaim: { claimName: {{ .Values.backup.existingClaim }} } }
            {{- with include "cairn.clientVolume" . }}
            - {{ . }}
            {{- end }}
          {{- end }}
{{- end }}
