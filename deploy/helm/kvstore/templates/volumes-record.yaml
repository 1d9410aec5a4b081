# Outlasts the release, as its volumes do, so that a later installation starts all their nodes.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kvstore.name" . }}-volumes
  labels: {{- include "kvstore.labels" (list . "node") | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  founders: {{ .Values.founders | quote }}
  replicaCount: {{ .Values.replicaCount | quote }}
