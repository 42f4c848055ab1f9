{{- define "cairn.name" -}}
{{ .Values.fullnameOverride | default (contains "cairn" .Release.Name | ternary .Release.Name (print .Release.Name "-cairn")) }}
{{- end }}

{{- define "cairn.secret" -}}
{{ .Values.auth.existingSecret | default (include "cairn.name" .) }}
{{- end }}

{{/* A password change restarts the pods. The hash is truncated to limit what it reveals. */}}
{{- define "cairn.passwordsHash" -}}
{{ list .Values.auth.password .Values.sentinel.password | toJson | sha256sum | trunc 5 }}
{{- end }}

{{/* Selectors use `app` alone, so the pods of jobs must not have these labels. */}}
{{- define "cairn.labels" -}}
app: {{ include "cairn.name" . }}, app.kubernetes.io/name: cairn, app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{- define "cairn.imageOnly" -}}
image: {{ .Values.image.repository }}{{ with .Values.image.tag }}:{{ toJson . | trimAll "\"" }}{{ end }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- define "cairn.image" -}}
{{ include "cairn.imageOnly" . }}
command: [/cairn]
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "cairn.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $field, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- if $value }}
{{ $field }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all containers of jobs share. */}}
{{- define "cairn.jobContainer" -}}
resources: {{ toJson .Values.jobResources }}
securityContext: {{ toJson .Values.securityContext }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The next four templates authenticate jobs. Secrets are optional, since a hook may run before they exist. */}}
{{- define "cairn.clientEnv" -}}
{{- if .Values.auth.enabled -}}
{ name: CAIRN_REQUIREPASS, valueFrom: { secretKeyRef: { name: {{ include "cairn.secret" . }}, key: password, optional: true } } }
{{- end }}
{{- end }}

{{- define "cairn.clientFlags" -}}
{{- if .Values.tls.existingSecret -}}
--tls, --cacert, /tls/ca.crt{{ if .Values.tls.authClients }}, --cert, /tls/tls.crt, --key, /tls/tls.key{{ end }}
{{- end }}
{{- end }}

{{- define "cairn.clientMount" -}}
{{ if .Values.tls.existingSecret }}{ name: tls, mountPath: /tls }{{ end }}
{{- end }}

{{- define "cairn.clientVolume" -}}
{{ with .Values.tls.existingSecret }}{ name: tls, secret: { secretName: {{ . }}, optional: true } }{{ end }}
{{- end }}

{{/* Units are those of Redis and Kubernetes: gb and Gi are powers of 1024, and G is one of 1000. */}}
{{- define "cairn.toMi" -}}
{{- $unit := regexFind "[a-z]+" (lower .) }}
{{- $sizes := eq (len $unit) 2 | ternary (dict "m" 1048576 "g" 1073741824 "t" 1099511627776) (dict "m" 1000000 "g" 1000000000 "t" 1000000000000) -}}
{{ divf (mulf (regexFind "[0-9.]+" .) (get $sizes (trunc 1 $unit))) 1048576 | floor | int64 }}
{{- end }}

{{- define "cairn.memoryMi" -}}
{{ include "cairn.toMi" .Values.memory }}
{{- end }}

{{/* `memory` in the node's syntax, which does not allow fractions. */}}
{{- define "cairn.memory" -}}
{{ regexMatch "^[0-9]+[mg]b$" .Values.memory | ternary .Values.memory (print (include "cairn.memoryMi" .) "mb") }}
{{- end }}

{{/* Space for the pool and the log: docs/operations/sizing.md. */}}
{{- define "cairn.roomMi" -}}
{{ add (div (mul (include "cairn.memoryMi" .) 3) 2) 512 }}
{{- end }}

{{/* Says so if the volume is smaller than docs/operations/sizing.md requires. */}}
{{- define "cairn.smallVolume" -}}
{{- /* `auto` puts 10 to 20 replicas on a full node, and more during a split or after a scale-down. */}}
{{- $shards := eq (toString .Values.shards) "auto" | ternary 32 (int .Values.shards) }}
{{- $needed := add (div (mul (include "cairn.memoryMi" .) 5) 4) 256 (mul 12 $shards) }}
{{- if and .Values.persistence.enabled (lt (int64 (include "cairn.toMi" .Values.persistence.size)) $needed) -}}
persistence.size {{ .Values.persistence.size }} is too small: with memory {{ .Values.memory }}, a node needs {{ include "cairn.quantity" $needed }}
{{- end }}
{{- end }}

{{- define "cairn.quantity" -}}
{{ if mod . 1024 }}{{ . }}Mi{{ else }}{{ div . 1024 }}Gi{{ end }}
{{- end }}

{{- define "cairn.resources" -}}
{{- $resources := deepCopy (.Values.resources | default dict) }}
{{- if not (or ($resources.requests).memory ($resources.limits).memory) }}
{{- $limit := include "cairn.roomMi" . }}
{{- $request := add (div (mul (include "cairn.memoryMi" .) 5) 4) 256 }}
{{- if not .Values.persistence.enabled }}
{{- $request = add $limit 512 }}
{{- $limit = add $limit 1024 }}
{{- end }}
{{- range $kind, $mi := dict "requests" $request "limits" $limit }}
{{- $resources = merge $resources (dict $kind (dict "memory" (include "cairn.quantity" $mi))) }}
{{- end }}
{{- end }}
{{- toYaml $resources }}
{{- end }}

{{/* The live StatefulSet's annotations, as JSON. Unlike its spec, they are unaffected by `kubectl scale`. */}}
{{- define "cairn.installed" -}}
{{ lookup "apps/v1" "StatefulSet" .Release.Namespace (include "cairn.name" .) | dig "metadata" "annotations" dict | toJson }}
{{- end }}
