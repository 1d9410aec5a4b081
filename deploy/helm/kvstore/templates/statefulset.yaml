{{- $name := include "kvstore.name" . -}}
{{- $node := list . "node" -}}
{{- $change := include "kvstore.change" . | fromYaml -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "kvstore.labels" $node | nindent 4 }}
  annotations:
    kvstore/founders: {{ .Values.founders | quote }}
    kvstore/copies: {{ min .Values.replicationFactor .Values.replicaCount | quote }}
    kvstore/auth: {{ $change.after.auth | quote }}
    {{- if $change.scalesDown }}
    kvstore/scale-down: {{ include "kvstore.valuesHash" . | quote }}
    {{- end }}
spec:
  replicas: {{ .Values.replicaCount }}
  serviceName: {{ $name }}-nodes
  # No node is ready without a majority, so the pods must start together. Updates still go one by one.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "kvstore.selector" $node | nindent 6 }}
  template:
    metadata: {{- include "kvstore.podMetadata" (append $node .Values) | nindent 6 }}
    spec:
      {{- include "kvstore.pod" . | nindent 6 }}
      affinity: {{- toYaml .Values.affinity | nindent 8 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      terminationGracePeriodSeconds: 60
      {{- include "kvstore.spread" $node | nindent 6 }}
      containers:
        - name: kvstore
          {{- include "kvstore.container" . | nindent 10 }}
          {{- include "kvstore.nodeCommand" . | nindent 10 }}
          ports:
            - {name: grpc, containerPort: 7001}
            - {name: metrics, containerPort: 7010}
          readinessProbe:
            httpGet: {path: /caughtupz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3 # longer than an election
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12 # a node does not respond while it reads its commit log
          lifecycle:
            # Keeps serving until the Service has stopped sending new connections here.
            preStop: {exec: {command: [sleep, "2"]}}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvstore/data}
            {{- include "kvstore.volumeMounts" . | nindent 12 }}
      volumes: {{- include "kvstore.volumes" $node | nindent 8 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
