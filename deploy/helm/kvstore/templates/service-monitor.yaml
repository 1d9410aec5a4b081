{{- if .Values.serviceMonitor.enabled -}}
{{- $name := include "kvstore.name" . -}}
{{- range $component := ternary (list "node" "redis") (list "node") .Values.redis.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}-{{ $component }}
  labels:
    {{- include "kvstore.labels" (list $ $component) | nindent 4 }}
    {{- with $.Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- if eq $component "node" }}
  # The alerts in monitoring/alerts.yml expect job="kvstore".
  jobLabel: app.kubernetes.io/name
  {{- end }}
  selector:
    matchLabels: {{- include "kvstore.selector" (list $ $component) | nindent 6 }}
  endpoints:
    - {port: metrics, interval: {{ $.Values.serviceMonitor.interval }}}
{{- end }}
{{- end }}
