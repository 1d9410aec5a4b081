{{- if .Values.serviceMonitor.enabled -}}
{{- $name := include "kvstore.name" . -}}
{{- $components := dict "node" "node" -}}
{{- if .Values.redis.enabled }}{{ $_ := set $components "redis" "redis" }}{{ end -}}
{{- if (.Values.http).enabled }}{{ $_ := set $components "http" "http" }}{{ end -}}
{{- if (.Values.mirror).enabled }}{{ $_ := set $components "mirror" "mirror" }}{{ end -}}
{{- if (.Values.continuousBackup).enabled }}{{ $_ := set $components "archive" "continuous-backup" }}{{ end -}}
{{- range $suffix, $component := $components }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}-{{ $suffix }}
  labels:
    {{- include "kvstore.labels" (list $ $component) | nindent 4 }}
    {{- with $.Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "kvstore.selector" (list $ $component) | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ $.Values.serviceMonitor.interval }}
      {{- with get (dict "node" "kvstore" "mirror" "kvstore-mirror" "continuous-backup" "kvstore-backup") $component }}
      # The alerts in monitoring/alerts.yml expect this job.
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ . }}}
      {{- end }}
{{- end }}
{{- end }}
