{{- /*
When an upgrade lowers replicaCount, one hook drains the leaving nodes while their pods still run.
If it fails, the upgrade changes nothing. A second hook removes the nodes from the cluster.
*/ -}}

{{- /* A pod that never started is not a member. */ -}}
{{- define "kvstore.leavingMembers" -}}
members=$(kvstore nodes)
leaving=
for node in {{ include "kvstore.leavingNodes" . }}; do
  if echo "$members" | grep -q "^$node "; then leaving="$leaving $node"; fi
done
{{- end }}

{{- /* All drains begin before the first wait, so that nothing moves to a node that leaves next. */ -}}
{{- define "kvstore.drainScript" -}}
{{ include "kvstore.leavingMembers" . }}
for node in $leaving; do kvstore node drain "$node"; done
for node in $leaving; do kvstore node drain "$node" --wait; done
{{- end }}

{{- define "kvstore.removeScript" -}}
{{ include "kvstore.leavingMembers" . }}
for node in $leaving; do kvstore node remove "$node"; done
{{- end }}

{{- if include "kvstore.leavingNodes" . }}
{{ include "kvstore.adminJob" (dict "root" . "name" "drain" "hook" "pre-upgrade" "script" (include "kvstore.drainScript" .)) }}
---
{{ include "kvstore.adminJob" (dict "root" . "name" "remove" "hook" "post-upgrade" "script" (include "kvstore.removeScript" .)) }}
{{- end }}
