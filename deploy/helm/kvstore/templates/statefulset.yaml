{{- $name := include "kvstore.name" . -}}
{{- $node := list . "node" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "kvstore.labels" $node | nindent 4 }}
  annotations:
    kvstore/founders: {{ .Values.founders | quote }}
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
          args:
            - serve
            - --auto-join
            - --node-id=$(POD_NAME)
            - --listen=[::]:7001
            - --advertise=$(POD_NAME).{{ include "kvstore.domain" . }}:7001
            - --initial-nodes={{ include "kvstore.initialNodes" . }}
            # This name stands for all pods, so a cluster is founded only if later pods are empty too.
            - --join={{ include "kvstore.domain" . }}:7001
            - --data-dir=/var/lib/kvstore/data
            - --metrics-listen=[::]:7010
            - --partitions={{ .Values.partitions }}
            - --replicas={{ min .Values.replicationFactor .Values.founders }}
            {{- if .Values.auth.enabled }}
            - --auth=on
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # Empty, and then ignored, unless Kubernetes copies the machine's zone to its pods.
            - name: KVSTORE_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- include "kvstore.tlsEnv" $node | nindent 12 }}
            {{- range $setting, $value := .Values.settings }}
            {{- /* YAML reads a bare on or off as a boolean. */}}
            {{- if and (kindIs "bool" $value) (has $setting (list "auth" "relay" "tls" "traces")) }}
            {{- $value = ternary "on" "off" $value }}
            {{- end }}
            - name: KVSTORE_{{ $setting | replace "-" "_" | upper }}
              value: {{ include "kvstore.text" $value | quote }}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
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
