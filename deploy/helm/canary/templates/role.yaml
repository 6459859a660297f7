{{- if .Values.rbac.create }}
{{- range include "canary.watchedNamespaces" . | fromJsonArray }}
---
# The one right that `kubernetes_service` needs, in the chat's namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "canary.roleName" $ }}
  namespace: {{ quote . }}
  labels:
    {{- include "canary.labels" $ | nindent 4 }}
rules:
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
{{- end }}
{{- end }}
