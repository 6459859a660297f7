{{- if .Values.prometheusOperator.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "canary.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "canary.labels" $ | nindent 4 }}
    {{- with .Values.prometheusOperator.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- .Files.Get "files/rules.yaml" | trim | nindent 2 }}
{{- end }}
