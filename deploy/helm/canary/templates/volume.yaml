{{- if not .Values.journal.existingClaim }}
{{- range include "canary.agents" . | fromJsonArray }}
---
# The journal must outlast the pod. Without it the next pod, or the next scheduled run, pages again for an incident that is still open,
# and never resolves it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .claim }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "canary.labels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $.Values.journal.storageClass }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $.Values.journal.size }}
{{- end }}
{{- end }}
