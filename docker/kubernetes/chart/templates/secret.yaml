{{- if not .Values.auth.existingSecret }}
{{- $kept := (lookup "v1" "Secret" .Release.Namespace (include "cairn.name" .)).data | default dict -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "cairn.name" . }}
  labels: { {{ include "cairn.labels" . }} }
  # The volumes outlive the release, and so does their password.
  annotations: { helm.sh/resource-policy: keep }
data:
  password: {{ b64enc .Values.auth.password | default $kept.password | default (randAlphaNum 32 | b64enc) | quote }}
  cluster-secret: {{ get $kept "cluster-secret" | default (randAlphaNum 64 | sha256sum | b64enc) | quote }}
  metrics-password: {{ get $kept "metrics-password" | default (randAlphaNum 32 | b64enc) | quote }}
  {{- with .Values.sentinel.password }}
  sentinel-password: {{ b64enc . | quote }}
  {{- end }}
{{- end }}
