{{- /* For `helm template --show-only`: see "Restoring" in the chart's README. */ -}}
{{- $restore := .Values.restore | default dict -}}
{{- $args := $restore.args | default list -}}
{{- if or $restore.claimName $restore.credentialsSecretName (join " " $args | contains "s3://") -}}
{{- if not $args -}}
{{- fail "a restore needs restore.args: the arguments of `kvstore restore`, such as {FILE,--verify}" -}}
{{- end -}}
{{- $tokenSecretName := $restore.tokenSecretName -}}
{{- if has "--users-only" $args -}}
{{- /* A new cluster knows no token yet, so the Job uses the nodes' certificate. */ -}}
{{- $tokenSecretName = "" -}}
{{- else if and .Values.auth.enabled (not $tokenSecretName) -}}
{{- fail "with auth.enabled, restore.tokenSecretName must name a Secret whose key `token` belongs to an admin who may read and write all keys. In a new cluster, first restore with --users-only, which needs no token" -}}
{{- end -}}
{{- $words := list "ls -l; exec kvstore restore" -}}
{{- range $args }}{{ $words = append $words (include "kvstore.shellWord" .) }}{{ end -}}
{{ include "kvstore.adminJob" (dict "root" . "name" "restore" "claimName" $restore.claimName "credentialsSecretName" $restore.credentialsSecretName "tokenSecretName" $tokenSecretName "script" (join " " $words)) }}
{{- end }}
