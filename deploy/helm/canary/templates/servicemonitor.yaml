{{- if .Values.prometheusOperator.enabled }}
# Selects the agents of all regions. The alerting rules expect the job `canary`, whatever the Services are called: the job is the value
# of the label that `jobLabel` names. The label `canary-region` of the agents of single regions becomes `canary_region`.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "canary.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "canary.labels" $ | nindent 4 }}
    {{- with .Values.prometheusOperator.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  jobLabel: app.kubernetes.io/name
  targetLabels: [canary-region]
  selector:
    matchLabels:
      {{- include "canary.selector" (dict "root" $ "agent" dict) | nindent 6 }}
  endpoints:
    - port: metrics
      honorLabels: true  # else a target label such as `node` would replace the one that names a node of the chat
      {{- $usual := dict "interval" "15s" "scheme" (lower .Values.scheme) }}
      {{- omit (merge (dict) .Values.prometheusOperator.endpoint $usual) "port" "honorLabels" | toYaml | nindent 6 }}
{{- end }}
