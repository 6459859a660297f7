{{/* Names and labels. A template that returns more than a text returns JSON. */}}

{{- define "canary.fullname" -}}
{{- .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-canary" .Release.Name) (contains "canary" .Release.Name)) -}}
{{- end }}

{{- define "canary.labels" -}}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The agents of the release. The other templates take one as `agent`, beside the chart's context as `root`. */}}
{{- define "canary.agents" -}}
{{- $agents := list }}
{{- range .Values.regions | default (list dict) }}
  {{- $suffix := "" }}
  {{- range compact (list .name .instance) }}{{ $suffix = printf "%s-%s" $suffix . }}{{ end }}
  {{- $fullname := include "canary.fullname" $ }}
  {{- $agents = append $agents (dict
    "name" (print $fullname $suffix)
    "claim" ($.Values.journal.existingClaim | default (print $fullname "-journal" $suffix))
    "region" (.name | default "")
    "instance" (.instance | default "")
    "nodeSelector" (.nodeSelector | default dict)
  ) }}
{{- end }}
{{- toJson $agents }}
{{- end }}

{{/* The labels that select the pods of one agent. The alerting rules need the name `canary`, and scheduled runs have no metrics. */}}
{{- define "canary.selector" -}}
app.kubernetes.io/name: {{ .root.Values.scheduled.enabled | ternary "canary-scheduled" "canary" }}
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
{{- if .agent.region }}
canary-region: {{ .agent.region | quote }}
canary-instance: {{ .agent.instance | quote }}
{{- end }}
{{- end }}

{{/* Releases of the same name in several namespaces may watch one chat. */}}
{{- define "canary.roleName" -}}
{{ include "canary.fullname" . }}-in-{{ .Release.Namespace }}
{{- end }}
