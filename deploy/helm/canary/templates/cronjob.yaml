{{- if .Values.scheduled.enabled }}
{{- range include "canary.agents" . | fromJsonArray }}
{{- $selector := include "canary.selector" (dict "root" $ "agent" .) }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "canary.labels" $ | nindent 4 }}
spec:
  schedule: {{ quote $.Values.scheduled.schedule }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 60
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 0               # a retry that succeeds would hide the failure that the first run found
      activeDeadlineSeconds: {{ mul 60 (add $.Values.scheduled.minutes 3) }}
      template:
        metadata:
          {{- include "canary.podMetadata" (dict "root" $ "labels" $selector) | nindent 10 }}
        spec:
          restartPolicy: Never
          {{- include "canary.account" $ | nindent 10 }}
          terminationGracePeriodSeconds: 60
          {{- include "canary.podSpec" (dict "root" $ "agent" . "configMap" (include "canary.fullname" $) "hasJournal" true) | nindent 10 }}
              args: [run, --for, {{ $.Values.scheduled.minutes }}m, --config, /etc/canary/regions.toml, --journal, /var/lib/canary/canary.sqlite
                {{- include "canary.regionArgument" . }}]
              ports:
                - name: hooks               # open only if a function needs `[probes] listen`
                  containerPort: {{ include "canary.hooksPort" $ }}
{{- end }}
{{- end }}
