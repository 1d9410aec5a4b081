{{- define "kvstore.mirrorContainer" -}}
# Kubernetes restarts a container whatever its exit code. A mirror that was superseded (code 6)
# would then take over again, so it leaves a file that outlasts the container, but not the pod.
command:
  - sh
  - -c
  - |
    ended="${TMPDIR:-/tmp}/ended"
    if [ -e "$ended" ]; then
      echo "the standby was promoted, or another mirror took over; delete this pod to start again" >&2
      exit 6
    fi
    {{- range list .source .target }}
    {{- with include "kvstore.awaitToken" . }}{{ nindent 4 . }}{{ end }}
    {{- end }}
    trap 'kill $!; wait $!; exit $?' TERM
    kvstore "$@" &
    wait $!
    code=$?
    if [ $code = 6 ]; then touch "$ended"; fi
    exit $code
  - sh
args:
  - mirror
  - --metrics-listen=[::]:7010
  {{- include "kvstore.clusterArgs" .source | nindent 2 }}
  {{- include "kvstore.clusterArgs" .target | nindent 2 }}
  {{- if .values.readOnly }}
  - --read-only
  {{- else if hasKey .values "readOnly" }}
  - --writable
  {{- end }}
  {{- with .values.extraArgs }}{{ toYaml . | nindent 2 }}{{ end }}
volumeMounts:
  - {name: tmp, mountPath: /tmp}
  {{- include "kvstore.clusterMount" .source | nindent 2 }}
  {{- include "kvstore.clusterMount" .target | nindent 2 }}
{{- end }}

{{- /* After `helm upgrade --reuse-values` from 0.3.0, the defaults of these values are missing. */ -}}
{{- $values := .Values.mirror | default dict -}}
{{- if $values.enabled -}}
{{- $source := list "source" (include "kvstore.cluster" (list . $values.source) | fromYaml) -}}
{{- $target := list "target" (include "kvstore.cluster" (list . $values.target) | fromYaml) -}}

{{- if eq (last $source).endpoints (last $target).endpoints -}}
{{- fail "mirror.enabled needs the other cluster, as mirror.source.endpoints or mirror.target.endpoints" -}}
{{- end -}}
{{- range $side := list $source $target -}}
{{- $isOurs := eq (last $side).endpoints (include "kvstore.endpoint" $) -}}
{{- if and $isOurs $.Values.auth.enabled (not (last $side).tokenSecretName) -}}
{{- fail (printf "with auth.enabled, the mirror needs mirror.%s.tokenSecretName" (first $side)) -}}
{{- end -}}
{{- if and (last $side).tokenSecretName (not (last $side).tlsSecretName) -}}
{{- fail (printf "mirror.%s.tokenSecretName needs TLS: without it, others could read the token" (first $side)) -}}
{{- end -}}
{{- end -}}
{{- if has "--overwrite" ($values.extraArgs | default list) -}}
{{- fail "with --overwrite in mirror.extraArgs, any restart could erase the last copy of your data: run `kvstore mirror --overwrite` once by hand" -}}
{{- end -}}

{{- $container := include "kvstore.mirrorContainer" (dict "values" $values "source" $source "target" $target) -}}
{{- $volumes := list "- {name: tmp, emptyDir: {}}" (include "kvstore.clusterVolume" $source) (include "kvstore.clusterVolume" $target) | compact | join "\n" -}}
{{ include "kvstore.singleService" (dict "root" . "name" "mirror" "component" "mirror" "values" $values "container" $container "volumes" $volumes) }}
{{- end }}
