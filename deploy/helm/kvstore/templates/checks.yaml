{{- /* Refuses values that cannot work. It renders nothing. */ -}}
{{- $name := include "kvstore.name" . -}}
{{- $founders := int .Values.founders -}}

{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $before := dig "metadata" "annotations" "kvstore/founders" $founders $running | int -}}
{{- if ne $before $founders -}}
{{- fail (printf "founders is %d, but the cluster was founded by %d nodes: use --set founders=%d, and change replicaCount instead" $founders $before $before) -}}
{{- end -}}

{{- if lt (int .Values.replicaCount) $founders -}}
{{- fail (printf "replicaCount is %d, but the %d founders must stay: use --set replicaCount=%d. For a smaller cluster, install a new release with --set founders=%d, and move the data with `kvstore backup` and `kvstore restore`" (int .Values.replicaCount) $founders $founders (int .Values.replicaCount)) -}}
{{- end -}}

{{- if and .Values.auth.enabled (not .Values.tls.secretName) -}}
{{- fail "auth.enabled needs tls.secretName: without TLS, others could read the tokens" -}}
{{- end -}}

{{- if and .Values.backup.enabled (not .Values.backup.claimName) -}}
{{- fail "backup.enabled needs backup.claimName: create a PersistentVolumeClaim for the files" -}}
{{- end -}}

{{- if and .Values.backup.enabled .Values.auth.enabled (not .Values.backup.tokenSecretName) -}}
{{- fail "with auth.enabled, backups need backup.tokenSecretName: a Secret whose key `token` belongs to a user who may read all keys" -}}
{{- end -}}

{{- $instead := dict "partitions" "partitions" "replicas" "replicationFactor" "auth" "auth.enabled" "initial_nodes" "founders" -}}
{{- range $setting, $_ := .Values.settings -}}
{{- $key := $setting | replace "-" "_" | lower -}}
{{- if hasKey $instead $key -}}
{{- fail (printf "the chart sets settings.%s itself: use the value %s instead" $setting (get $instead $key)) -}}
{{- else if has $key (list "node_id" "listen" "advertise" "join" "auto_join" "data_dir" "metrics_listen") -}}
{{- fail (printf "the chart sets settings.%s itself: remove it" $setting) -}}
{{- end -}}
{{- end -}}

{{- range $label, $_ := include "kvstore.selector" (list . "node") | fromYaml -}}
{{- if hasKey $.Values.podLabels $label -}}
{{- fail (printf "the chart finds its pods by the label %s: remove it from podLabels" $label) -}}
{{- end -}}
{{- end -}}

{{- $sizes := dict "persistence.size" .Values.persistence.size -}}
{{- range $path, $resources := dict "resources" .Values.resources "redis.resources" .Values.redis.resources "jobs.resources" .Values.jobs.resources "mirror.resources" (.Values.mirror).resources "continuousBackup.resources" (.Values.continuousBackup).resources -}}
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
