{{- if .Values.redis.enabled -}}
{{- $redis := list . "redis" -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "kvstore.name" . }}-redis
  labels: {{- include "kvstore.labels" $redis | nindent 4 }}
spec:
  replicas: {{ .Values.redis.replicaCount }}
  selector:
    matchLabels: {{- include "kvstore.selector" $redis | nindent 6 }}
  template:
    metadata: {{- include "kvstore.podMetadata" (append $redis .Values.redis) | nindent 6 }}
    spec:
      {{- include "kvstore.pod" . | nindent 6 }}
      {{- include "kvstore.spread" $redis | nindent 6 }}
      {{- with .Values.redis.timeout }}
      {{- $seconds := toString . | trimAll "sm" | mul (toString . | hasSuffix "m" | ternary 60 1) }}
      # A gateway that stops waits up to twice its timeout for running commands.
      terminationGracePeriodSeconds: {{ mul 2 $seconds | add 20 }}
      {{- end }}
      containers:
        - name: redis
          {{- include "kvstore.container" . | nindent 10 }}
          args:
            - redis
            - --listen=[::]:6379
            - --metrics-listen=[::]:7010
            {{- with .Values.redis.prefix }}
            - {{ printf "--prefix=%s" . | quote }}
            {{- end }}
            {{- with .Values.redis.timeout }}
            - --timeout={{ . }}
            {{- end }}
            {{- if not .Values.auth.enabled }}
            - --allow-anonymous
            {{- end }}
            {{- if .Values.redis.tlsSecretName }}
            - --listen-tls-cert=/etc/kvstore/redis-tls/tls.crt
            - --listen-tls-key=/etc/kvstore/redis-tls/tls.key
            {{- end }}
            {{- with .Values.redis.extraArgs }}{{ toYaml . | nindent 12 }}{{ end }}
          env:
            - {name: KVSTORE_ENDPOINTS, value: {{ include "kvstore.endpoint" . | quote }}}
            {{- include "kvstore.tlsEnv" (list . "client") | nindent 12 }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: metrics, containerPort: 7010}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            preStop: {exec: {command: [sleep, "2"]}}
          resources: {{- toYaml .Values.redis.resources | nindent 12 }}
          volumeMounts:
            {{- include "kvstore.volumeMounts" . | nindent 12 }}
            {{- if .Values.redis.tlsSecretName }}
            - {name: redis-tls, mountPath: /etc/kvstore/redis-tls, readOnly: true}
            {{- end }}
      volumes:
        {{- include "kvstore.volumes" (list . "client") | nindent 8 }}
        {{- with .Values.redis.tlsSecretName }}
        - name: redis-tls
          secret: {secretName: {{ . | quote }}, defaultMode: 288} # 0440
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvstore.name" . }}-redis
  labels: {{- include "kvstore.labels" $redis | nindent 4 }}
spec:
  selector: {{- include "kvstore.selector" $redis | nindent 4 }}
  ports:
    - {name: redis, port: {{ .Values.redis.port }}, targetPort: redis}
    - {name: metrics, port: 7010, targetPort: metrics}
{{- if .Values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kvstore.name" . }}-redis
  labels: {{- include "kvstore.labels" $redis | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "kvstore.selector" $redis | nindent 6 }}
{{- end }}
{{- end }}
