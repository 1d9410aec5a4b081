{{- /*
With jobs.checkSettings, this hook tries the nodes' new image, settings and certificate before an
upgrade. If the hook fails, no pod stops.
*/ -}}
{{- $change := include "kvstore.change" . | fromYaml -}}
{{- if and .Values.jobs.checkSettings $change.pods (not (deepEqual $change.before $change.after)) -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvstore.name" . }}-check
  labels: {{- include "kvstore.labels" (list . "check") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata: {{- include "kvstore.podMetadata" (list . "check" .Values.jobs) | nindent 6 }}
    spec:
      {{- include "kvstore.jobPod" . | nindent 6 }}
      containers:
        - name: check
          {{- include "kvstore.container" . | nindent 10 }}
          {{- include "kvstore.nodeCommand" . | replace "- serve\n" "- serve\n  - --check\n" | replace "$(POD_NAME)" (printf "%s-0" (include "kvstore.name" .)) | nindent 10 }}
          resources: {{- include "kvstore.jobResources" . | nindent 12 }}
          volumeMounts: {{- include "kvstore.volumeMounts" . | nindent 12 }}
      volumes: {{- include "kvstore.volumes" (list . "node") | nindent 8 }}
{{- end }}
