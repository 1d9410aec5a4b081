{{- /*
When an upgrade or a rollback lowers replicaCount, one hook drains the leaving nodes while their
pods still run. If it fails, nothing else changes. A second hook removes the nodes from the cluster.
A pod cannot drain itself: it cannot tell a restart from a scale-down, and its grace period would
cut a long drain short.
*/ -}}

{{- /*
Takes a dict: root, and isRequired. Unless the cluster is required, or a leaving pod exists, the
script succeeds while the cluster is down, because a rollback may be what repairs it.
*/ -}}
{{- define "kvstore.leavingMembers" -}}
{{- $name := include "kvstore.name" .root -}}
{{- $count := int .root.Values.replicaCount -}}
if ! members=$(kvstore nodes --timeout 10); then
  {{- if not .isRequired }}
  getent hosts {{ $name }}-{{ $count }}.{{ include "kvstore.domain" .root }} || exit 0
  {{- end }}
  members=$(kvstore nodes)
fi
leaving=
for number in $(echo "$members" | sed -n 's/^{{ $name }}-\([0-9][0-9]*\) .*/\1/p'); do
  if [ "$number" -ge {{ $count }} ]; then leaving="$leaving {{ $name }}-$number"; fi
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

{{- $drain := dict "root" . "name" "drain" "script" (include "kvstore.drainScript" (dict "root" .)) -}}
{{- $remove := dict "root" . "name" "remove" "script" (include "kvstore.removeScript" (dict "root" .)) -}}
{{- $change := include "kvstore.change" . | fromYaml -}}
{{- if lt (int .Values.replicaCount) (int $change.pods) }}
{{ include "kvstore.adminJob" (merge (dict "hook" "pre-upgrade") $drain) }}
---
{{- end }}

{{- /* A scale-down may time out after its pods have stopped. The next upgrade then finishes it. */}}
{{- if or $change.scalesDown $change.followsScaleDown }}
{{- $script := include "kvstore.removeScript" (dict "root" . "isRequired" $change.scalesDown) }}
{{ include "kvstore.adminJob" (merge (dict "hook" "post-upgrade" "script" $script) $remove) }}
---
{{- end }}

{{- /* A rollback runs the hooks that were stored with its target, so every revision has them. */}}
{{- $suffix := printf "-%s" (include "kvstore.valuesHash" .) }}
{{ include "kvstore.adminJob" (merge (dict "hook" "pre-rollback" "suffix" $suffix) $drain) }}
---
{{ include "kvstore.adminJob" (merge (dict "hook" "post-rollback" "suffix" $suffix) $remove) }}
