apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "canary.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "canary.labels" $ | nindent 4 }}
automountServiceAccountToken: false
