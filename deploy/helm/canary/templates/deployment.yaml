{{- if not .Values.scheduled.enabled }}
{{- range include "canary.agents" . | fromJsonArray }}
{{- $selector := include "canary.selector" (dict "root" $ "agent" .) }}
{{- $checksum := dict "checksum/config" (include "canary.files" $ | sha256sum) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "canary.labels" $ | nindent 4 }}
spec:
  replicas: 1
  strategy:
    type: Recreate                  # only one agent may use the journal and the users at a time
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      {{- include "canary.podMetadata" (dict "root" $ "labels" $selector "annotations" $checksum) | nindent 6 }}
    spec:
      {{- include "canary.account" $ | nindent 6 }}
      terminationGracePeriodSeconds: 60     # for open heartbeats and for traces not yet exported
      {{- include "canary.podSpec" (dict "root" $ "agent" . "configMap" (include "canary.fullname" $) "hasJournal" true) | nindent 6 }}
          # The probes need this address, whatever `[metrics] listen` says.
          args: [run, --json-changes, "--listen=:9464", --config, /etc/canary/regions.toml, --journal, /var/lib/canary/canary.sqlite
            {{- include "canary.regionArgument" . }}]
          ports:
            - name: metrics
              containerPort: 9464
            - name: hooks                   # open only if a function needs `[probes] listen`
              containerPort: {{ include "canary.hooksPort" $ }}
          startupProbe:                     # after a deletion, it first waits up to 60 s for the old pod
            httpGet: { path: /healthz, port: metrics, scheme: {{ $.Values.scheme }} }
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:                    # the event loop runs
            httpGet: { path: /healthz, port: metrics, scheme: {{ $.Values.scheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:                   # it judges deliveries; a shard that is down changes neither probe
            httpGet: { path: /readyz, port: metrics, scheme: {{ $.Values.scheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
{{- end }}
{{- end }}
