{{- /*
When an upgrade or a rollback lowers replicaCount, one hook drains the leaving nodes while their
pods still run. If it fails, nothing else changes. A second hook removes the nodes from the cluster.
A pod cannot drain itself: it cannot tell a restart from a scale-down, and its grace period would
cut a long drain short.
*/ -}}

{{- /* Only a scale-down needs the cluster: a rollback may be what repairs it. */ -}}
{{- define "kvstore.leavingMembers" -}}
{{- $name := include "kvstore.name" . -}}
if ! members=$(kvstore nodes --timeout 10); then
  getent hosts {{ $name }}-{{ int .Values.replicaCount }}.{{ include "kvstore.domain" . }} || exit 0
  members=$(kvstore nodes)
fi
leaving=
for number in $(echo "$members" | sed -n 's/^{{ $name }}-\([0-9][0-9]*\) .*/\1/p'); do
  if [ "$number" -ge {{ int .Values.replicaCount }} ]; then leaving="$leaving {{ $name }}-$number"; fi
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

{{- $drain := dict "root" . "name" "drain" "script" (include "kvstore.drainScript" .) -}}
{{- $remove := dict "root" . "name" "remove" "script" (include "kvstore.removeScript" .) -}}
{{- $running := include "kvstore.running" . | fromYaml -}}
{{- if lt (int .Values.replicaCount) (int (dig "spec" "replicas" 0 $running)) }}
{{ include "kvstore.adminJob" (merge (dict "hook" "pre-upgrade") $drain) }}
---
{{ include "kvstore.adminJob" (merge (dict "hook" "post-upgrade") $remove) }}
---
{{- end }}

{{- /*
A rollback runs the hooks that were stored with its target, so every revision has them. Their names
follow the values, because `helm template | kubectl apply` creates them too, and cannot change a Job.
*/}}
{{- $suffix := printf "-%s" (list .Chart.Version .Values | toJson | sha256sum | trunc 6) }}
{{ include "kvstore.adminJob" (merge (dict "hook" "pre-rollback" "suffix" $suffix) $drain) }}
---
{{ include "kvstore.adminJob" (merge (dict "hook" "post-rollback" "suffix" $suffix) $remove) }}
