{{- /* Refuses values that cannot work. It renders nothing. */ -}}
{{- $name := include "kvstore.name" . -}}
{{- $founders := int .Values.founders -}}

{{- $running := include "kvstore.running" . | fromYaml -}}
{{- $record := dict -}}
{{- if and (not $running) (include "kvstore.hasVolume" (list . 0)) -}}
{{- $record = dig "data" dict (include "kvstore.lookup" (list . "v1" "ConfigMap" (printf "%s-volumes" $name)) | fromYaml) -}}
{{- end -}}
{{- $before := dig "metadata" "annotations" "kvstore/founders" ($record.founders | default $founders) $running | int -}}
{{- if ne $before $founders -}}
{{- fail (printf "founders is %d, but the cluster was founded by %d nodes: use --set founders=%d, and change replicaCount instead" $founders $before $before) -}}
{{- end -}}

{{- $members := $record.replicaCount | default 0 | int -}}
{{- if lt (int .Values.replicaCount) $members -}}
{{- fail (printf "replicaCount is %d, but the volumes of this release hold a cluster of %d nodes: use --set replicaCount=%d, and scale down later. For a new, empty cluster, delete all the claims data-%s-N" (int .Values.replicaCount) $members $members $name) -}}
{{- end -}}

{{- if lt (int .Values.replicaCount) $founders -}}
{{- fail (printf "replicaCount is %d, but the %d founders must stay: use --set replicaCount=%d. For a smaller cluster, install a new release with --set founders=%d, and move the data with `kvstore backup` and `kvstore restore`" (int .Values.replicaCount) $founders $founders (int .Values.replicaCount)) -}}
{{- end -}}

{{- if and .Values.backup.enabled (not .Values.backup.claimName) -}}
{{- fail "backup.enabled needs backup.claimName: create a PersistentVolumeClaim for the files" -}}
{{- end -}}

{{- if and .Values.backup.enabled .Values.auth.enabled (not .Values.backup.tokenSecretName) -}}
{{- fail "with auth.enabled, backups need backup.tokenSecretName: a Secret whose key `token` belongs to a user who may read all keys" -}}
{{- end -}}

{{- $instead := dict "partitions" "partitions" "replicas" "replicationFactor" "auth" "auth.enabled" "initial_nodes" "founders" -}}
{{- range $setting, $value := .Values.settings -}}
{{- $key := $setting | replace "-" "_" | lower -}}
{{- /* Nodes keep requiring logins if auth.enabled is merely left out, so only this turns them off. */ -}}
{{- $endsLogins := and (eq $setting "auth") (has (toString $value) (list "off" "false")) (not $.Values.auth.enabled) -}}
{{- /* Helm keeps a null, which is the only way to remove a setting from reused values. */ -}}
{{- if and (hasKey $instead $key) (not $endsLogins) (not (kindIs "invalid" $value)) -}}
{{- fail (printf "the chart sets settings.%s itself: remove it, and use the value %s instead" $setting (get $instead $key)) -}}
{{- else if has $key (list "node_id" "listen" "advertise" "join" "auto_join" "data_dir" "metrics_listen") -}}
{{- fail (printf "the chart sets settings.%s itself: remove it" $setting) -}}
{{- else if and (contains "_bytes" $key) (not (regexMatch `(?i)^\s*(\d[\d_]*\s*([KMGT](iB?)?|B)?)?\s*$` (include "kvstore.text" $value))) -}}
{{- fail (printf "settings.%s is %q, but nodes need a whole number with an optional unit: write 1536Mi or 3Gi, for example" $setting (toString $value)) -}}
{{- end -}}
{{- end -}}

{{- $sizes := dict "persistence.size" .Values.persistence.size -}}
{{- range $path, $resources := dict "resources" .Values.resources "redis.resources" .Values.redis.resources "http.resources" (.Values.http).resources "jobs.resources" .Values.jobs.resources "mirror.resources" (.Values.mirror).resources "continuousBackup.resources" (.Values.continuousBackup).resources -}}
{{- range $kind, $amounts := $resources -}}
{{- if kindIs "map" $amounts -}}
{{- range $resource, $size := pick $amounts "memory" "ephemeral-storage" -}}
{{- $_ := set $sizes (printf "%s.%s.%s" $path $kind $resource) $size -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- /* Kubernetes would accept 512m, too, and read it as half a byte. */ -}}
{{- range $path, $size := $sizes -}}
{{- if not (regexMatch `^\d+(\.\d+)?([KMGTPE]i|[kMGTPE]|[eE]\d+)?$` (include "kvstore.text" $size)) -}}
{{- fail (printf "%s is %q, which is not a size in Kubernetes' notation: write 512Mi or 10Gi, for example" $path (toString $size)) -}}
{{- end -}}
{{- end -}}

{{- /* Kubernetes refuses any change to the claims of a StatefulSet, without saying what to do. */ -}}
{{- range dig "spec" "volumeClaimTemplates" list $running -}}
{{- $size := .spec.resources.requests.storage | toString -}}
{{- $wanted := $.Values.persistence.size -}}
{{- $growth := sub (include "kvstore.bytes" $wanted) (include "kvstore.bytes" $size) -}}
{{- if lt $growth 0 -}}
{{- fail (printf "persistence.size is %s, but volumes cannot shrink: use --set persistence.size=%s" $wanted $size) -}}
{{- else if gt $growth 0 -}}
{{- /* Without the StatefulSet, the repeated upgrade could not check what else it changes. */ -}}
{{- $change := include "kvstore.change" $ | fromYaml -}}
{{- if not (deepEqual $change.before $change.after) -}}
{{- fail (printf "this upgrade enlarges the volumes and changes the nodes: run it with --set persistence.size=%s first" $size) -}}
{{- end -}}
{{- $kubectl := printf "kubectl -n %s" $.Release.Namespace -}}
{{- $claims := list -}}
{{- range until (int $running.spec.replicas) }}{{ $claims = append $claims (printf "data-%s-%d" $name .) }}{{ end -}}
{{- $patch := printf `%s patch pvc %s -p '{"spec":{"resources":{"requests":{"storage":"%s"}}}}'` $kubectl (join " " $claims) $wanted -}}
{{- fail (printf "Helm cannot enlarge volumes from %s to %s. Run these commands, which stop no pod, and repeat the upgrade:\n  %s\n  %s delete statefulset %s --cascade=orphan\n" $size $wanted $patch $kubectl $name) -}}
{{- end -}}
{{- if ne (.spec.storageClassName | default "") ($.Values.persistence.storageClass | default "") -}}
{{- fail (printf "volumes cannot change their storage class: use --set persistence.storageClass=%s" (.spec.storageClassName | default "")) -}}
{{- end -}}
{{- end -}}
