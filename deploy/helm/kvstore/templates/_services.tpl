{{/*
The Deployment of a mirror or a continuous backup, and the Service for its metrics. Takes a dict:
root, name, component, values, and `container` and `volumes` as text.
*/}}
{{- define "kvstore.singleService" -}}
{{- $component := list .root .component -}}
{{- $name := printf "%s-%s" (include "kvstore.name" .root) .name -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "kvstore.labels" $component | nindent 4 }}
spec:
  # Two at once would displace each other.
  replicas: {{ if .root.Values.restoring }}0{{ else }}1{{ end }}
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "kvstore.selector" $component | nindent 6 }}
  template:
    metadata: {{- include "kvstore.podMetadata" (append $component .values) | nindent 6 }}
    spec:
      {{- include "kvstore.pod" .root | nindent 6 }}
      containers:
        - name: {{ .component }}
          {{- include "kvstore.container" .root | nindent 10 }}
          {{- .container | trim | nindent 10 }}
          ports:
            - {name: metrics, containerPort: 7010}
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 12
          resources: {{- toYaml (.values.resources | default dict) | nindent 12 }}
      volumes: {{- .volumes | trim | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "kvstore.labels" $component | nindent 4 }}
spec:
  clusterIP: None
  # Prometheus should notice a pod that keeps failing.
  publishNotReadyAddresses: true
  selector: {{- include "kvstore.selector" $component | nindent 4 }}
  ports:
    - {name: metrics, port: 7010, targetPort: metrics}
{{- end }}

{{/*
How to reach a cluster, as YAML with endpoints, tlsSecretName and tokenSecretName. Takes a list: the
root context, and values with these keys. Without endpoints, the cluster is this release.
*/}}
{{- define "kvstore.cluster" -}}
{{- $given := last . | default dict -}}
endpoints: {{ $given.endpoints | default (include "kvstore.endpoint" (first .)) | quote }}
tlsSecretName: {{ $given.tlsSecretName | default (ternary (include "kvstore.clientSecret" (first .)) "" (not $given.endpoints)) | default "" | quote }}
tokenSecretName: {{ $given.tokenSecretName | default "" | quote }}
{{- end }}

{{/* The next four take a list: a folder's name, and the result of kvstore.cluster as a dict. */}}
{{- define "kvstore.clusterArgs" -}}
{{- $isTarget := eq (first .) "target" -}}
{{- $dashes := ternary "--to-" "--" $isTarget -}}
- {{ printf "%s=%s" (ternary "--to" "--endpoints" $isTarget) (last .).endpoints | quote }}
{{- if (last .).tlsSecretName }}
- {{ $dashes }}tls-ca=/etc/kvstore/{{ first . }}/ca.crt
{{- end }}
{{- if (last .).tokenSecretName }}
- {{ $dashes }}token-file=/etc/kvstore/{{ first . }}/token
{{- end }}
{{- end }}

{{/*
Lines of shell that wait for the token. It can be made only once its user exists, and Helm runs the
hook that creates users only once all pods run.
*/}}
{{- define "kvstore.awaitToken" -}}
{{- with (last .).tokenSecretName -}}
trap 'exit 0' TERM
[ -s /etc/kvstore/{{ first $ }}/token ] || echo "waiting for the key token of the Secret {{ . }}" >&2
until [ -s /etc/kvstore/{{ first $ }}/token ]; do sleep 1; done
{{- end }}
{{- end }}

{{- define "kvstore.clusterMount" -}}
{{- if or (last .).tlsSecretName (last .).tokenSecretName -}}
- {name: {{ first . }}, mountPath: /etc/kvstore/{{ first . }}, readOnly: true}
{{- end }}
{{- end }}

{{- define "kvstore.clusterVolume" -}}
{{- if or (last .).tlsSecretName (last .).tokenSecretName -}}
- name: {{ first . }}
  projected:
    defaultMode: 288 # 0440
    sources:
      {{- with (last .).tlsSecretName }}
      - secret: {name: {{ . | quote }}, items: [{key: ca.crt, path: ca.crt}]}
      {{- end }}
      {{- with (last .).tokenSecretName }}
      - secret: {name: {{ . | quote }}, items: [{key: token, path: token}], optional: true}
      {{- end }}
{{- end }}
{{- end }}
