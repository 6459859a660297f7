{{- range include "canary.agents" . | fromJsonArray }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ .name }}-test
  namespace: {{ $.Release.Namespace }}
  {{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" }}
  {{- include "canary.podMetadata" (dict "root" $ "labels" (include "canary.labels" $) "annotations" $hook) | nindent 2 }}
spec:
  restartPolicy: Never
  {{- include "canary.account" $ | nindent 2 }}
  {{- include "canary.podSpec" (dict "root" $ "agent" . "configMap" (include "canary.fullname" $)) | nindent 2 }}
      {{- /* The chat's webhooks go to the agent, so this pod cannot test the functions that need them. */}}
      args: [check {{- if include "canary.hooksListen" $ }}, --only=text{{ end }} {{- include "canary.regionArgument" . }}]
{{- end }}
