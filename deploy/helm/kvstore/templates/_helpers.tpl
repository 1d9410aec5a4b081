{{/* The name of the StatefulSet and of the clients' Service. It leaves room for suffixes. */}}
{{- define "kvstore.name" -}}
{{- $name := ternary .Release.Name (printf "%s-kvstore" .Release.Name) (contains "kvstore" .Release.Name) -}}
{{- $name | trunc 44 | trimSuffix "-" -}}
{{- end }}

{{/* The headless Service's name in DNS. A pod's name is a subdomain of it. */}}
{{- define "kvstore.domain" -}}
{{ include "kvstore.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kvstore.endpoint" -}}
{{ include "kvstore.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}:{{ .Values.service.port }}
{{- end }}

{{- define "kvstore.initialNodes" -}}
{{- $nodes := list -}}
{{- range until (int .Values.founders) -}}
{{- $pod := printf "%s-%d" (include "kvstore.name" $) . -}}
{{- $nodes = append $nodes (printf "%s=%s.%s:7001" $pod $pod (include "kvstore.domain" $)) -}}
{{- end -}}
{{- join "," $nodes -}}
{{- end }}

{{/* The nodes that this upgrade takes away, separated by spaces. */}}
{{- define "kvstore.leavingNodes" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kvstore.name" .) -}}
{{- $nodes := list -}}
{{- range untilStep (int .Values.replicaCount) (int (dig "spec" "replicas" 0 $running)) 1 -}}
{{- $nodes = append $nodes (printf "%s-%d" (include "kvstore.name" $) .) -}}
{{- end -}}
{{- join " " $nodes -}}
{{- end }}

{{/* Both take a list: the root context, and the name of a component. */}}
{{- define "kvstore.selector" -}}
app.kubernetes.io/name: kvstore
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "kvstore.labels" -}}
{{- $root := first . -}}
{{ include "kvstore.selector" . }}
app.kubernetes.io/version: {{ $root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ $root.Release.Service }}
helm.sh/chart: {{ $root.Chart.Name }}-{{ $root.Chart.Version }}
{{- end }}

{{/* What all pods share. */}}
{{- define "kvstore.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
imagePullSecrets: {{- toYaml .Values.image.pullSecrets | nindent 2 }}
nodeSelector: {{- toYaml .Values.nodeSelector | nindent 2 }}
tolerations: {{- toYaml .Values.tolerations | nindent 2 }}
{{- end }}

{{/* What all containers share. */}}
{{- define "kvstore.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (include "kvstore.text" (.Values.image.tag | default .Chart.AppVersion)) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
{{- end }}

{{/*
The next two take a list: the root context, and "node" or "client". A node gets the certificate
and its key, which also give admin rights. A client gets only the CA's certificate.
*/}}
{{- define "kvstore.tlsEnv" -}}
{{- if (first .).Values.tls.secretName -}}
- {name: KVSTORE_TLS_CA, value: /etc/kvstore/tls/ca.crt}
{{- if eq (last .) "node" }}
- {name: KVSTORE_TLS_CERT, value: /etc/kvstore/tls/tls.crt}
- {name: KVSTORE_TLS_KEY, value: /etc/kvstore/tls/tls.key}
{{- end }}
{{- end }}
{{- end }}

{{- define "kvstore.volumes" -}}
- {name: tmp, emptyDir: {}}
{{- with (first .).Values.tls.secretName }}
- name: tls
  secret:
    secretName: {{ . | quote }}
    defaultMode: 288 # 0440
    items:
      - {key: ca.crt, path: ca.crt}
      {{- if eq (last $) "node" }}
      - {key: tls.crt, path: tls.crt}
      - {key: tls.key, path: tls.key}
      {{- end }}
{{- end }}
{{- end }}

{{- define "kvstore.volumeMounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.tls.secretName }}
- {name: tls, mountPath: /etc/kvstore/tls, readOnly: true}
{{- end }}
{{- end }}

{{/* A hook that runs a script with admin rights. Takes a dict: root, name, hook and script. */}}
{{- define "kvstore.adminJob" -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvstore.name" .root }}-{{ .name }}
  labels: {{- include "kvstore.labels" (list .root .name) | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  template:
    metadata:
      labels: {{- include "kvstore.labels" (list .root .name) | nindent 8 }}
    spec:
      {{- include "kvstore.pod" .root | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: {{ .name }}
          {{- include "kvstore.container" .root | nindent 10 }}
          command: [sh, -euc, {{ .script | trim | toJson }}]
          env:
            - {name: KVSTORE_ENDPOINTS, value: {{ include "kvstore.endpoint" .root | quote }}}
            {{- include "kvstore.tlsEnv" (list .root "node") | nindent 12 }}
            - {name: KVSTORE_TIMEOUT, value: "60"}
          resources: {{- toYaml .root.Values.jobs.resources | nindent 12 }}
          volumeMounts: {{- include "kvstore.volumeMounts" .root | nindent 12 }}
      volumes: {{- include "kvstore.volumes" (list .root "node") | nindent 8 }}
{{- end }}

{{/* Helm reads the numbers in a values file as floats, and would print large ones as 1e+09. */}}
{{- define "kvstore.text" -}}
{{- if and (kindIs "float64" .) (eq (floor .) .) }}{{ int64 . }}{{ else }}{{ . }}{{ end -}}
{{- end }}

{{- define "kvstore.shellWord" -}}
'{{ replace "'" "'\\''" . }}'
{{- end }}
