{{- /* Rejects invalid values that pass the schema. This file renders nothing. */}}
{{- $name := include "cairn.name" . }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,43}[a-z0-9])?$" $name) }}
{{- fail (printf "%s cannot name services and jobs: set fullnameOverride to at most 45 small letters, digits and dashes, a letter first" $name) }}
{{- end }}

{{- $isSharded := ne (toString .Values.shards) "1" }}
{{- with .Values }}
{{- if eq (int .replicas) 2 }}
{{- fail "two nodes stop when either does: set replicas to 1, or to 3 or more" }}
{{- end }}
{{- if lt (int (include "cairn.memoryMi" $)) 16 }}
{{- fail "memory is too small: give 16mb or more" }}
{{- end }}
{{- if and .auth.existingSecret (or .auth.password .sentinel.password) }}
{{- fail "auth.existingSecret holds the passwords: leave auth.password and sentinel.password out" }}
{{- end }}
{{- $existing := and .auth.existingSecret .auth.enabled .monitoring.podMonitor (lookup "v1" "Secret" $.Release.Namespace .auth.existingSecret) }}
{{- if and $existing (not (dig "data" "metrics-password" "" $existing)) }}
{{- fail "monitoring.podMonitor needs the key metrics-password in auth.existingSecret" }}
{{- end }}
{{- if and .auth.password (not .auth.enabled) }}
{{- fail "auth.password needs auth.enabled" }}
{{- end }}
{{- if and (or .sentinel.password .sentinel.passwordKey) (not .sentinel.auth) }}
{{- fail "a password for the Sentinel port needs sentinel.auth" }}
{{- end }}
{{- if and .sentinel.passwordKey (not .auth.existingSecret) }}
{{- fail "sentinel.passwordKey needs auth.existingSecret" }}
{{- end }}
{{- if and .tls.authClients (not .tls.existingSecret) }}
{{- fail "tls.authClients needs tls.existingSecret" }}
{{- end }}
{{- if and .backup.schedule (not .backup.existingClaim) (not .backup.to) }}
{{- fail "backup.schedule needs backup.existingClaim, the volume that gets the files, or backup.to" }}
{{- end }}
{{- if and .backup.continuous (not .backup.to) }}
{{- fail "backup.continuous needs backup.to, such as s3://bucket/prefix" }}
{{- end }}
{{- $isScheduledToS3 := and .backup.schedule (not .backup.existingClaim) }}
{{- if and .backup.to (not .backup.continuous) (not $isScheduledToS3) }}
{{- fail "nothing would write to backup.to: set backup.continuous, or backup.schedule without backup.existingClaim" }}
{{- end }}
{{- if and .backup.continuous $isScheduledToS3 }}
{{- fail "a continuous backup includes full backups: leave backup.schedule out, or give it backup.existingClaim" }}
{{- end }}
{{- if and (or .backup.to .restore.from) (.s3).endpoint (not (or (.s3).existingSecret (.s3).serviceAccountName)) }}
{{- fail "s3.endpoint needs s3.existingSecret, with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or s3.serviceAccountName" }}
{{- end }}
{{- if and .backup.to (not (or (.s3).existingSecret .backup.unencrypted)) }}
{{- fail "backup.to needs CAIRN_BACKUP_KEY in s3.existingSecret, or backup.unencrypted" }}
{{- end }}
{{- if and .restore.from .restore.file }}
{{- fail "give restore.from or restore.file, not both" }}
{{- end }}
{{- if and $.Release.IsInstall (or .restore.at .restore.timeline) (not .restore.from) }}
{{- fail "restore.at and restore.timeline need restore.from" }}
{{- end }}
{{- if and .restore.from (gt (int .replicas) 1) (not .restore.at) }}
{{- fail "all pods must restore the same moment: set restore.at to a time within a range of `cairn restore --list`" }}
{{- end }}
{{- if ne (empty .restore.file) (empty .restore.existingClaim) }}
{{- fail "give both restore.file and restore.existingClaim, or neither" }}
{{- end }}
{{- if and .restore.file (gt (int .replicas) 1) }}
{{- fail "each pod would restore a cluster of its own: install with replicas=1, then upgrade to more without restore" }}
{{- end }}
{{- if and (not .persistence.enabled) (gt (int .replicas) 1) $isSharded (lt (int .replicasPerShard) 3) }}
{{- fail "without persistence each restart of a pod would lose shards: set replicasPerShard to 3 or more" }}
{{- end }}
{{- if and .shardDatabases (not $isSharded) }}
{{- fail "shardDatabases needs a sharded cluster: set shards to auto, or to 2 or more" }}
{{- end }}
{{- range $option, $_ := .options }}
{{- if regexMatch "^(dir|join|expect|(max)?memory|shards|shard-databases|replicas|(.*-)?port|(client-)?advertise|(requirepass|cluster-secret|sentinel-password)(-file)?|sentinel-master-name|tls-(cert-file|key-file|auth-clients))$" $option }}
{{- fail (printf "the chart sets options.%s itself: leave it out, and see values.yaml" $option) }}
{{- end }}
{{- end }}
{{- end }}

{{- /* An upgrade only warns, in NOTES.txt: the size cannot change, and the claims may have been expanded. */}}
{{- if and .Release.IsInstall (include "cairn.smallVolume" .) }}
{{- fail (printf "%s. Raise persistence.size, or lower memory" (include "cairn.smallVolume" .)) }}
{{- end }}

{{- $installed := include "cairn.installed" . | fromJson }}
{{- with get $installed "cairn/replicas" }}
{{- if ne (get $installed "cairn/persistence") (toJson $.Values.persistence) }}
{{- /* Kubernetes would reject this too, but only after the hook has removed nodes. */}}
{{- fail (printf "persistence cannot change: keep %s, or restore a backup into a new release" (get $installed "cairn/persistence")) }}
{{- end }}
{{- if and (not $isSharded) (ne (get $installed "cairn/shards" | default "1") "1") }}
{{- fail "a sharded release cannot be set back to 1 shard: set shards to auto, which returns to one when no more nodes than replicas are left" }}
{{- end }}
{{- if and $.Values.restore.from (ne (int .) (int $.Values.replicas)) }}
{{- fail "replicas cannot change during a restore: once the release is ready, clear restore.from" }}
{{- end }}
{{- $source := include "cairn.restoreSource" $ }}
{{- if and $source (ne $source (get $installed "cairn/restored")) }}
{{- fail "this release has data already: restore into a new one" }}
{{- end }}
{{- $stale := list }}
{{- /* The claims of pods that `kubectl scale` has added hold data. */}}
{{- $running := lookup "apps/v1" "StatefulSet" $.Release.Namespace $name | dig "spec" "replicas" 0 }}
{{- range untilStep (max (int .) $running | int) (int $.Values.replicas) 1 }}
{{- with lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) }}
{{- $stale = append $stale .metadata.name }}
{{- end }}
{{- end }}
{{- if $stale }}
{{- fail (printf "a node that was taken out joins again only with an empty volume. First: kubectl --namespace %s delete pvc %s" $.Release.Namespace (join " " $stale)) }}
{{- end }}
{{- end }}
