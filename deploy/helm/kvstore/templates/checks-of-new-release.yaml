{{- /*
Refuses to install a release without logins, unless the values choose that. It renders nothing.
`helm template` claims to install, also when it only renders the Job of a restore.
*/ -}}
{{- $given := include "kvstore.givenSettings" . | splitList " " -}}
{{- $hasChosen := or .Values.auth.enabled (has "auth" $given) (has "allow_anonymous" $given) -}}
{{- $exists := or .Release.IsUpgrade (include "kvstore.running" . | fromYaml) (.Values.restore).args -}}
{{- if not (or $hasChosen $exists) -}}
{{- fail "without logins, any pod that reaches a node could read and delete all data: set auth.enabled and tls.secretName. To run without logins in a network that you trust, add `settings: {auth: off}` to your values, or --set settings.auth=off" -}}
{{- end -}}
