{{- /* For `helm template --show-only`: see "Restoring" in the manual's page on deploying. */ -}}
{{- with (.Values.restore).claimName -}}
{{- if not $.Values.restore.args -}}
{{- fail "restore.claimName needs restore.args: the arguments of `kvstore restore`, such as {FILE,--verify}" -}}
{{- end -}}
{{- $words := list "ls -l; exec kvstore restore" -}}
{{- range $.Values.restore.args }}{{ $words = append $words (include "kvstore.shellWord" .) }}{{ end -}}
{{ include "kvstore.adminJob" (dict "root" $ "name" "restore" "claimName" . "script" (join " " $words)) }}
{{- end }}
