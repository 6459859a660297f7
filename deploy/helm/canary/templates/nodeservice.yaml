{{- range $name, $service := .Values.nodeServices }}
---
# Lists the pods of the chat. Its name in DNS has one address for each ready pod.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ $service.namespace | default $.Release.Namespace }}
  labels:
    {{- include "canary.labels" $ | nindent 4 }}
spec:
  clusterIP: None
  selector:
    # Not `app`, `name` or `app.kubernetes.io/name` with Flagger, which changes one of these on the pods that serve.
    {{- toYaml $service.selector | nindent 4 }}
  ports:
    - name: http
      port: {{ $service.port }}                    # the pods' own port: a headless Service translates none
{{- end }}
