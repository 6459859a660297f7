{{- /* Refuses what values.schema.json cannot. Creates no object. */}}
{{- if not (trim .Values.config) }}
  {{- fail "config: is empty; give the text of regions.toml, or pass --set-file config=regions.toml" }}
{{- end }}
{{- $config := fromToml .Values.config }}
{{- with $config.Error }}
  {{- fail (printf "config: %s" .) }}
{{- end }}
{{- $names := list }}
{{- range include "canary.agents" . | fromJsonArray }}
  {{- if and .region (not (hasKey ($config.regions | default dict) .region)) }}
    {{- fail (printf "regions: config has no [regions.%s]; add it there, or correct the name" .region) }}
  {{- end }}
  {{- if and .instance (not (has .instance (dig "regions" .region "instances" list $config))) }}
    {{- fail (printf "regions: config has no instance %s; add it to regions.%s.instances there" .instance .region) }}
  {{- end }}
  {{- if has .name $names }}
    {{- fail (printf "regions: two agents would be called %s; give one an `instance`" .name) }}
  {{- end }}
  {{- if gt (len .name) 52 }}
    {{- fail (printf "fullnameOverride: the name %s has more than 52 characters; set a shorter one" .name) }}
  {{- end }}
  {{- $names = append $names .name }}
{{- end }}
{{- if and .Values.journal.existingClaim (gt (len $names) 1) }}
  {{- fail "journal.existingClaim: several agents cannot share a journal; install one release for each" }}
{{- end }}
{{- if and .Values.scheduled.enabled .Values.prometheusOperator.enabled }}
  {{- fail "prometheusOperator.enabled: scheduled runs serve no metrics; switch one of the two off" }}
{{- end }}
