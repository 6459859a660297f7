{{- if .Values.networkPolicy.enabled }}
{{- $chats := include "canary.watchedNamespaces" . | fromJsonArray }}
{{- range .Values.nodeServices }}
  {{- $chats = append $chats (.namespace | default $.Release.Namespace) }}
{{- end }}
{{- range include "canary.agents" . | fromJsonArray }}
---
# Who may connect to the agent. The kubelet's probes are not affected: traffic from a pod's own node is always allowed. A cluster whose
# network plugin does not support NetworkPolicy ignores this object.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .name }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "canary.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "canary.selector" (dict "root" $ "agent" .) | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    {{- if not $.Values.scheduled.enabled }}
    # Prometheus, and the `[agent] peers`. For a peer in another cluster, add an `ipBlock`, or the pods of your ingress.
    - from:
        {{- with $.Values.networkPolicy.metricsFrom }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        - podSelector:
            matchExpressions:       # kustomize would add the label of a region to matchLabels
              - { key: app.kubernetes.io/name, operator: In, values: [canary, canary-scheduled] }
      ports:
        - protocol: TCP
          port: metrics
    {{- end }}
    {{- /* A rule without a source would admit all. */}}
    {{- if or $chats $.Values.networkPolicy.hooksFrom }}
    # The chat's webhooks and push notifications, to `[probes] listen`. Those of a hosted chat come through your ingress.
    - from:
        {{- range uniq $chats }}
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ quote . }}
        {{- end }}
        {{- with $.Values.networkPolicy.hooksFrom }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - protocol: TCP
          port: hooks
    {{- else if $.Values.scheduled.enabled }} []
    {{- end }}
{{- end }}
{{- end }}
