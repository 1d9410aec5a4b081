{{- define "kvstore.usersScript" -}}
{{- range $name, $role := .Values.auth.roles }}
kvstore role set {{ include "kvstore.shellWord" $name }}
{{- range $role.read }} --read={{ include "kvstore.shellWord" . }}{{ end }}
{{- range $role.write }} --write={{ include "kvstore.shellWord" . }}{{ end }}
{{- if $role.admin }} --admin{{ end }}
{{- end }}
{{- range $name, $roles := .Values.auth.users }}
kvstore user add {{ include "kvstore.shellWord" $name }}
{{- range $roles }}
kvstore user grant {{ include "kvstore.shellWord" $name }} {{ include "kvstore.shellWord" . }}
{{- end }}
{{- end }}
{{- end }}

{{- if or .Values.auth.roles .Values.auth.users }}
{{ include "kvstore.adminJob" (dict "root" . "name" "users" "hook" "post-install,post-upgrade" "script" (include "kvstore.usersScript" .)) }}
{{- end }}
