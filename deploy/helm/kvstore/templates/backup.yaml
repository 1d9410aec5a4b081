{{- if .Values.backup.enabled -}}
{{- $name := include "kvstore.name" . -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels: {{- include "kvstore.labels" (list . "backup") | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  {{- if .Values.restoring }}
  suspend: true
  {{- end }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A Job that is stuck would block all later ones.
      activeDeadlineSeconds: {{ .Values.backup.deadlineSeconds | default 43200 | int }}
      template:
        metadata: {{- include "kvstore.podMetadata" (list . "backup" .Values.jobs) | nindent 10 }}
        spec:
          {{- include "kvstore.jobPod" . | nindent 10 }}
          containers:
            - name: backup
              {{- include "kvstore.container" . | nindent 14 }}
              workingDir: /backups
              command:
                - sh
                - -euc
                - |
                  rm -f {{ $name }}_*.backup.partial
                  file={{ $name }}_$(date -u +%Y%m%dT%H%M%SZ).backup
                  kvstore backup --compress "$file"
                  echo "wrote $file"
                  ls -r {{ $name }}_*.backup | tail -n +{{ add1 .Values.backup.keep }} | xargs -r rm -v
              env:
                - {name: KVSTORE_ENDPOINTS, value: {{ include "kvstore.endpoint" . | quote }}}
                {{- include "kvstore.tlsEnv" (list . "client") | nindent 16 }}
                - {name: KVSTORE_TIMEOUT, value: "60"}
                {{- with .Values.backup.tokenSecretName }}
                - name: KVSTORE_TOKEN
                  valueFrom: {secretKeyRef: {name: {{ . | quote }}, key: token}}
                {{- end }}
              resources: {{- include "kvstore.jobResources" . | nindent 16 }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                {{- include "kvstore.volumeMounts" . | nindent 16 }}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: {{ .Values.backup.claimName | quote }}}
            {{- include "kvstore.volumes" (list . "client") | nindent 12 }}
{{- end }}
