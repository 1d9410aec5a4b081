{{/*
An object of the release's namespace, as YAML. Takes a list: the root context, the API version, the
kind and the name. The object is empty if it does not exist, and under `helm template` or Argo CD.
*/}}
{{- define "kvstore.lookup" -}}
{{- lookup (index . 1) (index . 2) (first .).Release.Namespace (last .) | toYaml -}}
{{- end }}
