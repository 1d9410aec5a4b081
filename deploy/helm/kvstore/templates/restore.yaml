{{- /* For `helm template --show-only`: see "Restoring" in the manual's page on deploying. */ -}}
{{- $restore := .Values.restore | default dict -}}
{{- if or $restore.claimName $restore.credentialsSecretName -}}
{{- if not $.Values.restore.args -}}
{{- fail "a restore needs restore.args: the arguments of `kvstore restore`, such as {FILE,--verify}" -}}
{{- end -}}
{{- if and $.Values.auth.enabled (not $.Values.restore.tokenSecretName) -}}
{{- fail "with auth.enabled, restore.tokenSecretName must name a Secret whose key `token` belongs to an admin who may read and write all keys" -}}
{{- end -}}
{{- $words := list "ls -l; exec kvstore restore" -}}
{{- range $.Values.restore.args }}{{ $words = append $words (include "kvstore.shellWord" .) }}{{ end -}}
{{ include "kvstore.adminJob" (dict "root" $ "name" "restore" "claimName" $restore.claimName "credentialsSecretName" $restore.credentialsSecretName "tokenSecretName" $.Values.restore.tokenSecretName "script" (join " " $words)) }}
{{- end }}
