{{- $node := list . "node" -}}
# Clients connect here first, and then learn the address of each node.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvstore.name" . }}
  labels: {{- include "kvstore.labels" (list . "clients") | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "kvstore.selector" $node | nindent 4 }}
  ports:
    - {name: grpc, port: {{ .Values.service.port }}, targetPort: grpc}
---
# Gives each pod a name in DNS. Nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvstore.name" . }}-nodes
  labels: {{- include "kvstore.labels" $node | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "kvstore.selector" $node | nindent 4 }}
  ports:
    - {name: grpc, port: 7001, targetPort: grpc}
    - {name: metrics, port: 7010, targetPort: metrics}
