{{/* The objects' name without an alias. It leaves room for suffixes. */}}
{{- define "kvstore.plainName" -}}
{{- $name := ternary .Release.Name (printf "%s-kvstore" .Release.Name) (contains "kvstore" .Release.Name) -}}
{{- $name | trunc 44 | trimSuffix "-" -}}
{{- end }}

{{/* The objects' name for an application. Takes a list: the root context, and the application. */}}
{{- define "kvstore.nameFor" -}}
{{- $application := last . | trunc 30 | trimSuffix "-" -}}
{{- if eq $application "kvstore" -}}
{{- include "kvstore.plainName" (first .) -}}
{{- else -}}
{{- (first .).Release.Name | trunc (int (sub 43 (len $application))) | trimSuffix "-" }}-{{ $application -}}
{{- end -}}
{{- end }}

{{/* Whether this chart, under its current alias, has installed an application. Takes the same list. */}}
{{- define "kvstore.hasInstalled" -}}
{{- $root := first . -}}
{{- $name := include "kvstore.nameFor" . -}}
{{- $found := include "kvstore.lookup" (list $root "apps/v1" "StatefulSet" $name) | fromYaml -}}
{{- $found = $found | default (include "kvstore.lookup" (list $root "v1" "ConfigMap" (printf "%s-volumes" $name)) | fromYaml) -}}
{{- if dig "metadata" "labels" "helm.sh/chart" "" $found | regexMatch (printf `^%s-\d+\.` $root.Chart.Name) }}true{{ end -}}
{{- end }}

{{/*
"kvstore", or this chart's alias if a parent chart includes it several times. An installed release
keeps its names, because its volumes are found by them. The result is cached in nameOverride.
*/}}
{{- define "kvstore.application" -}}
{{- if and (not .Values.nameOverride) (ne .Chart.Name "kvstore") -}}
{{- $alias := .Chart.Name | lower | replace "_" "-" -}}
{{- $isOneOfSeveral := gt (int .Release.kvstoreInstances) 1 -}}
{{- $needsAlias := and $isOneOfSeveral (not (include "kvstore.hasInstalled" (list . "kvstore"))) -}}
{{- $hasAlias := eq (include "kvstore.hasInstalled" (list . $alias)) "true" -}}
{{- $_ := set .Values "nameOverride" (ternary $alias "kvstore" (or $hasAlias $needsAlias)) -}}
{{- end -}}
{{- .Values.nameOverride | default "kvstore" -}}
{{- end }}

{{/* The name of the StatefulSet and of the clients' Service. */}}
{{- define "kvstore.name" -}}
{{- include "kvstore.nameFor" (list . (include "kvstore.application" .)) -}}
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

{{/* Whether the pod with a number has a volume. Takes a list: the root context, and the number. */}}
{{- define "kvstore.hasVolume" -}}
{{- $claim := printf "data-%s-%d" (include "kvstore.name" (first .)) (int (last .)) -}}
{{- if include "kvstore.lookup" (list (first .) "v1" "PersistentVolumeClaim" $claim) | fromYaml }}true{{ end -}}
{{- end }}

{{/* Both take a list: the root context, and the name of a component. */}}
{{- define "kvstore.selector" -}}
app.kubernetes.io/name: {{ include "kvstore.application" (first .) | quote }}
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

{{/* Takes a list: the root context, a component, and its values, with podLabels and podAnnotations. */}}
{{- define "kvstore.podMetadata" -}}
labels:
  {{- $selector := include "kvstore.selector" (initial .) }}
  {{- $selector | nindent 2 }}
  {{- range $label, $value := (last .).podLabels }}
  {{- if hasKey (fromYaml $selector) $label }}
  {{- fail (printf "the chart finds its pods by the label %s: remove it from podLabels" $label) }}
  {{- end }}
  {{ $label | quote }}: {{ $value | quote }}
  {{- end }}
annotations: {{- toYaml ((last .).podAnnotations | default dict) | nindent 2 }}
{{- end }}

{{/* What all pods share. */}}
{{- define "kvstore.pod" -}}
{{- with .Values.serviceAccountName -}}
serviceAccountName: {{ . | quote }}
{{ end -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
imagePullSecrets: {{- toYaml .Values.image.pullSecrets | nindent 2 }}
nodeSelector: {{- toYaml .Values.nodeSelector | nindent 2 }}
tolerations: {{- toYaml .Values.tolerations | nindent 2 }}
{{- end }}

{{/* What the pods of all Jobs share. They take the nodes' priority, but not their affinity. */}}
{{- define "kvstore.jobPod" -}}
{{ include "kvstore.pod" . }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ . | quote }}
{{- end }}
restartPolicy: Never
{{- end }}

{{/*
The resources of a Job. A quota on memory limits admits only pods that have one, so the limit
defaults to that of the nodes, or to the Job's own request if that is higher.
*/}}
{{- define "kvstore.jobResources" -}}
{{- $resources := .Values.jobs.resources | default dict | deepCopy -}}
{{- with ((.Values.resources).limits).memory -}}
{{- $request := ($resources.requests).memory | default 0 -}}
{{- $isHigher := gt (include "kvstore.bytes" $request | int64) (include "kvstore.bytes" . | int64) -}}
{{- $_ := set $resources "limits" (merge ($resources.limits | default dict) (dict "memory" (ternary $request . $isHigher))) -}}
{{- end -}}
{{- toYaml $resources -}}
{{- end }}

{{/*
Differs whenever the chart or its values do. It ends the names of hooks, because `helm template |
kubectl apply` creates them too, and cannot change a Job.
*/}}
{{- define "kvstore.valuesHash" -}}
{{- list .Chart.Version .Values | toJson | sha256sum | trunc 6 -}}
{{- end }}

{{/* What all containers share. */}}
{{- define "kvstore.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (include "kvstore.text" (.Values.image.tag | default .Chart.AppVersion)) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
{{- end }}

{{/* The Secret with the CA for gateways, backups and Jobs. Empty if they connect without TLS. */}}
{{- define "kvstore.clientSecret" -}}
{{- if ne (toString .Values.tls.clients) "false" }}{{ .Values.tls.secretName }}{{ end -}}
{{- end }}

{{/*
The next two take a list: the root context, and "node", "admin" or "client". A client gets only the
CA's certificate. The others get the nodes' certificate and its key too, which give admin rights.
*/}}
{{- define "kvstore.tlsEnv" -}}
{{- if ternary (first .).Values.tls.secretName (include "kvstore.clientSecret" (first .)) (eq (last .) "node") -}}
- {name: KVSTORE_TLS_CA, value: /etc/kvstore/tls/ca.crt}
{{- if ne (last .) "client" }}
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
      {{- if ne (last $) "client" }}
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

{{/*
A Job that runs a script with admin rights. Takes a dict: root, name and script, and optionally
hook, suffix (of the Job's name), claimName (mounted as the working directory), credentialsSecretName
(whose keys become variables) and tokenSecretName (used instead of the nodes' certificate, which gives no rights to keys).
*/}}
{{- define "kvstore.adminJob" -}}
{{- $tls := list .root (ternary "admin" "client" (not .tokenSecretName)) -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvstore.name" .root }}-{{ .name }}{{ .suffix | default "" }}
  labels: {{- include "kvstore.labels" (list .root .name) | nindent 4 }}
  {{- with .hook }}
  annotations:
    helm.sh/hook: {{ . }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
  {{- end }}
spec:
  backoffLimit: {{ if .hook }}2{{ else }}0{{ end }}
  {{- if .suffix }}
  ttlSecondsAfterFinished: 86400
  {{- end }}
  template:
    metadata: {{- include "kvstore.podMetadata" (list .root .name .root.Values.jobs) | nindent 6 }}
    spec:
      {{- include "kvstore.jobPod" .root | nindent 6 }}
      containers:
        - name: {{ .name }}
          {{- include "kvstore.container" .root | nindent 10 }}
          command: [sh, -euc, {{ .script | trim | toJson }}]
          env:
            - {name: KVSTORE_ENDPOINTS, value: {{ include "kvstore.endpoint" .root | quote }}}
            {{- include "kvstore.tlsEnv" $tls | nindent 12 }}
            {{- with .tokenSecretName }}
            - name: KVSTORE_TOKEN
              valueFrom: {secretKeyRef: {name: {{ . | quote }}, key: token}}
            {{- end }}
            - {name: KVSTORE_TIMEOUT, value: "60"}
          {{- with .credentialsSecretName }}
          envFrom:
            - secretRef: {name: {{ . | quote }}}
          {{- end }}
          resources: {{- include "kvstore.jobResources" .root | nindent 12 }}
          {{- if .claimName }}
          workingDir: /backups
          {{- end }}
          volumeMounts:
            {{- include "kvstore.volumeMounts" .root | nindent 12 }}
            {{- if .claimName }}
            - {name: backups, mountPath: /backups}
            {{- end }}
      volumes:
        {{- include "kvstore.volumes" $tls | nindent 8 }}
        {{- with .claimName }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ . | quote }}}}
        {{- end }}
{{- end }}

{{/* A size in Kubernetes' notation, as a number of bytes. */}}
{{- define "kvstore.bytes" -}}
{{- $unit := toString . | regexFind "[kKMGTPE]i?$" -}}
{{- $bytes := toString . | trimSuffix $unit | float64 -}}
{{- range until (get (dict "K" 1 "M" 2 "G" 3 "T" 4 "P" 5 "E" 6) (trunc 1 $unit | upper) | int) -}}
{{- $bytes = mulf $bytes (ternary 1024 1000 (hasSuffix "i" $unit)) -}}
{{- end -}}
{{- int64 (ceil $bytes) -}}
{{- end }}

{{/* Helm reads the numbers in a values file as floats, and would print large ones as 1e+09. */}}
{{- define "kvstore.text" -}}
{{- if and (kindIs "float64" .) (eq (floor .) .) }}{{ int64 . }}{{ else }}{{ . }}{{ end -}}
{{- end }}

{{- define "kvstore.shellWord" -}}
'{{ replace "'" "'\\''" . }}'
{{- end }}

{{/* Spreads the pods of a component over zones and machines. Takes (list $ COMPONENT). */}}
{{- define "kvstore.spread" -}}
{{- $spread := (first .).Values.spread -}}
topologySpreadConstraints:
  {{- range $key, $rule := dict "topology.kubernetes.io/zone" $spread.zones "kubernetes.io/hostname" $spread.machines }}
  - topologyKey: {{ $key }}
    maxSkew: 1
    whenUnsatisfiable: {{ $rule }}
    labelSelector:
      matchLabels: {{- include "kvstore.selector" $ | nindent 8 }}
  {{- end }}
{{- end }}
