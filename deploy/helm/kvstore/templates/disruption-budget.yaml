{{- if .Values.podDisruptionBudget.enabled -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kvstore.name" . }}
  labels: {{- include "kvstore.labels" (list . "node") | nindent 4 }}
spec:
  # However many nodes there are, any two of them may be the majority of a partition.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "kvstore.selector" (list . "node") | nindent 6 }}
{{- end }}
