{{- if .Values.checkConfig }}
{{- $name := printf "%s-check-config" (include "canary.fullname" .) }}
{{- $hook := dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
# The new configuration. The agent's own ConfigMap changes only after the check.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "canary.labels" $ | nindent 4 }}
  annotations:
    {{- toYaml $hook | nindent 4 }}
    helm.sh/hook-weight: "-1"
data:
  {{- include "canary.files" . | nindent 2 }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  {{- $annotations := merge (dict "helm.sh/hook-output-log-policy" "hook-failed") $hook }}
  {{- include "canary.podMetadata" (dict "root" $ "labels" (include "canary.labels" $) "annotations" $annotations) | nindent 2 }}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  {{- /* Without the Secret, canary names the variable that is missing. A pod that required it would only wait. */}}
  {{- $agent := include "canary.agents" . | fromJsonArray | first }}
  {{- include "canary.podSpec" (dict "root" $ "agent" $agent "configMap" $name "isSecretOptional" true) | nindent 2 }}
      args: [config {{- include "canary.regionArgument" $agent }}]
{{- end }}
