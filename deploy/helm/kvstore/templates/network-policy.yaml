{{- $policy := .Values.networkPolicy | default dict -}}
{{- $mode := include "kvstore.networkPolicy" . -}}
{{- if $mode -}}
{{- $own := omit (include "kvstore.selector" (list . "node") | fromYaml) "app.kubernetes.io/component" -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kvstore.name" . }}
  labels: {{- include "kvstore.labels" (list . "node") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- toYaml $own | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- toYaml $own | nindent 14 }}
    {{- /* A rule with an empty list of sources would admit everybody. */}}
    {{- with dig "clients" (list (dict "podSelector" dict)) $policy }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{port: 7001}, {port: 6379}, {port: 7080}]
    {{- end }}
    {{- /* A policy that nobody has asked for must not cut off Prometheus. Metrics name no keys. */}}
    {{- with $policy.monitoring | default (ternary (list (dict "namespaceSelector" dict)) list (eq $mode "auto")) }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{port: 7010}]
    {{- end }}
{{- end }}
