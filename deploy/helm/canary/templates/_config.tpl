{{/* What the chart reads from `config`, so that no value repeats it. `fromToml` needs Helm 3.17. */}}

{{- define "canary.files" -}}
{{- toYaml (merge (dict "regions.toml" .Values.config) .Values.files) }}
{{- end }}

{{/* The namespaces in which the agent lists pods. */}}
{{- define "canary.watchedNamespaces" -}}
{{- $namespaces := .Values.rbac.namespaces | default list }}
{{- if not $namespaces }}
  {{- range $name, $shard := (fromToml .Values.config).shards }}
    {{- $service := dig "kubernetes_service" "" $shard | toString }}
    {{- if contains "$" $service }}
      {{- if $.Values.rbac.create }}
        {{- fail (printf "config: shards.%s.kubernetes_service has a variable; list its namespace in rbac.namespaces" $name) }}
      {{- end }}
    {{- else if $service }}
      {{- $namespaces = append $namespaces (contains "/" $service | ternary (splitList "/" $service | first) $.Release.Namespace) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $namespaces | uniq | sortAlpha | toJson }}
{{- end }}

{{- define "canary.hooksListen" -}}
{{- fromToml .Values.config | dig "probes" "listen" "" }}
{{- end }}

{{- define "canary.hooksPort" -}}
{{- include "canary.hooksListen" . | regexFind "[0-9]+$" | default "9465" }}
{{- end }}
