{{- range include "canary.agents" . | fromJsonArray }}
{{- $selector := include "canary.selector" (dict "root" $ "agent" .) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- merge (fromYaml $selector) (include "canary.labels" $ | fromYaml) | toYaml | nindent 4 }}
spec:
  publishNotReadyAddresses: true    # the metrics matter most while the agent cannot judge, and webhooks come seconds after its start
  selector:
    {{- $selector | nindent 4 }}
  ports:
    {{- if not $.Values.scheduled.enabled }}
    - name: metrics
      port: 9464
      targetPort: metrics
    {{- end }}
    - name: hooks                   # for the chat's webhooks and push notifications: `[probes] url`
      port: {{ include "canary.hooksPort" $ }}
      targetPort: hooks
{{- end }}
