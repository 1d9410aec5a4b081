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
