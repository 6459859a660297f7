{{/* What all pods of the release share. */}}

{{/* Takes `root`, the text `labels`, and optionally the dict `annotations`. */}}
{{- define "canary.podMetadata" -}}
labels:
  {{- .labels | nindent 2 }}
  {{- with omit (.root.Values.podLabels | default dict) "app.kubernetes.io/name" "app.kubernetes.io/instance" }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- with merge (.annotations | default dict) .root.Values.podAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/*
The end of a pod's spec. It ends inside the only container, so that the caller can add its arguments, ports and probes.
Takes `root`, `agent`, the name of a `configMap`, and optionally `hasJournal` and `isSecretOptional`.
*/}}
{{- define "canary.podSpec" -}}
{{- $values := .root.Values -}}
securityContext:
  {{- toYaml $values.podSecurityContext | nindent 2 }}
{{- with merge (dict) .agent.nodeSelector $values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- range $key, $value := pick $values "affinity" "imagePullSecrets" "priorityClassName" "tolerations" }}
{{- if $value }}
{{ toYaml (dict $key $value) }}
{{- end }}
{{- end }}
volumes:
  - name: config
    configMap:
      name: {{ .configMap }}
  - name: journal
    {{- if .hasJournal }}
    persistentVolumeClaim:
      claimName: {{ .agent.claim }}
    {{- else }}
    emptyDir: {}
    {{- end }}
  - name: tmp
    emptyDir:
      sizeLimit: 64Mi
  {{- with $values.extraVolumes }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
containers:
  - name: canary
    image: {{ $values.image.repository }}:{{ $values.image.tag | default .root.Chart.AppVersion }}
    {{- with $values.image.pullPolicy }}
    imagePullPolicy: {{ . }}
    {{- end }}
    terminationMessagePolicy: FallbackToLogsOnError   # `kubectl describe pod` shows why it has exited
    env:
      - { name: CANARY_CONFIG, value: /etc/canary/regions.toml }   # also for `kubectl exec`
      {{- with .agent.instance }}
      - { name: CANARY_INSTANCE, value: {{ quote . }} }
      {{- end }}
      {{- with $values.env }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
    {{- if $values.existingSecret }}
    envFrom:
      - secretRef:
          name: {{ $values.existingSecret }}
          {{- if .isSecretOptional }}
          optional: true
          {{- end }}
    {{- end }}
    resources:
      {{- toYaml $values.resources | nindent 6 }}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities:
        drop: [ALL]
    volumeMounts:
      - { name: config, mountPath: /etc/canary, readOnly: true }
      - { name: journal, mountPath: /var/lib/canary }
      - { name: tmp, mountPath: /tmp }
      {{- with $values.extraVolumeMounts }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
{{- end }}

{{- define "canary.account" -}}
serviceAccountName: {{ include "canary.fullname" . }}
automountServiceAccountToken: true    # only `kubernetes_service` uses it, with the right of the Role
{{- end }}

{{/* The end of a list of arguments. Takes an agent. */}}
{{- define "canary.regionArgument" -}}
{{- with .region }}, --region={{ . }}{{ end }}
{{- end }}
