apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "canary.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "canary.labels" $ | nindent 4 }}
data:
  {{- include "canary.files" . | nindent 2 }}
