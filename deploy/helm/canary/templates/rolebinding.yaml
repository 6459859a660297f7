{{- if .Values.rbac.create }}
{{- range include "canary.watchedNamespaces" . | fromJsonArray }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "canary.roleName" $ }}
  namespace: {{ quote . }}
  labels:
    {{- include "canary.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "canary.roleName" $ }}
subjects:
  - kind: ServiceAccount
    name: {{ include "canary.fullname" $ }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- end }}
