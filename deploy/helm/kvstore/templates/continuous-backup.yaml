{{- define "kvstore.continuousBackupContainer" -}}
{{- $destination := .values.url | default (printf "/backups/%s" (.values.directory | default (include "kvstore.name" .root))) -}}
{{- $cluster := last .source -}}
{{- with include "kvstore.awaitToken" .source }}
command:
  - sh
  - -c
  - |
    {{- nindent 4 . }}
    exec kvstore "$@"
  - sh
{{- end }}
args:
  - backup
  - --continuous
  - {{ $destination | quote }}
  - --metrics-listen=[::]:7010
  {{- range $option, $time := pick .values "interval" "keep" }}
  {{- if $time }}
  - {{ printf "--%s=%s" $option $time | quote }}
  {{- end }}
  {{- end }}
# As variables, these also apply to `kvstore history` and `kvstore undo` in this pod.
env:
  - {name: KVSTORE_BACKUP, value: {{ $destination | quote }}}
  - {name: KVSTORE_ENDPOINTS, value: {{ $cluster.endpoints | quote }}}
  {{- if $cluster.tlsSecretName }}
  - {name: KVSTORE_TLS_CA, value: /etc/kvstore/source/ca.crt}
  {{- end }}
  {{- if $cluster.tokenSecretName }}
  - {name: KVSTORE_TOKEN_FILE, value: /etc/kvstore/source/token}
  {{- end }}
{{- with .values.credentialsSecretName }}
envFrom:
  - secretRef: {name: {{ . | quote }}}
{{- end }}
volumeMounts:
  - {name: tmp, mountPath: /tmp}
  {{- include "kvstore.clusterMount" .source | nindent 2 }}
  {{- if .values.claimName }}
  - {name: backups, mountPath: /backups}
  {{- end }}
{{- end }}

{{- /* After `helm upgrade --reuse-values` from 0.3.0, the defaults of these values are missing. */ -}}
{{- $values := .Values.continuousBackup | default dict -}}
{{- if $values.enabled -}}

{{- if eq (not $values.claimName) (not $values.url) -}}
{{- fail "continuousBackup.enabled needs either continuousBackup.claimName or continuousBackup.url" -}}
{{- end -}}
{{- if and $values.url $values.directory -}}
{{- fail "continuousBackup.directory applies only to a claim: remove it, and change continuousBackup.url instead" -}}
{{- end -}}
{{- if and .Values.auth.enabled (not $values.tokenSecretName) -}}
{{- fail "with auth.enabled, continuousBackup.tokenSecretName must name a Secret whose key `token` belongs to a user who may read all keys" -}}
{{- end -}}

{{- $source := list "source" (include "kvstore.cluster" (list . $values) | fromYaml) -}}
{{- $container := include "kvstore.continuousBackupContainer" (dict "root" . "values" $values "source" $source) -}}
{{- $volumes := list "- {name: tmp, emptyDir: {}}" (include "kvstore.clusterVolume" $source) -}}
{{- with $values.claimName -}}
{{- $volumes = append $volumes (printf "- {name: backups, persistentVolumeClaim: {claimName: %q}}" .) -}}
{{- end -}}
{{ include "kvstore.singleService" (dict "root" . "name" "archive" "component" "continuous-backup" "values" $values "container" $container "volumes" (compact $volumes | join "\n")) }}
{{- end }}
