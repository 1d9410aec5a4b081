{{- /*
Tells "kvstore.application" how often a parent chart includes this one without nameOverride. All
charts share .Release, and Helm renders a subfolder before the templates above it in any of them.
*/ -}}
{{- if not .Values.nameOverride -}}
{{- $_ := set .Release "kvstoreInstances" (add1 (.Release.kvstoreInstances | default 0)) -}}
{{- end -}}
