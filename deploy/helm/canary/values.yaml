# The text of regions.toml. Required. `--set-file config=regions.toml` takes it from a file.
config: ""

# Further files beside regions.toml, such as a `ca_file`: their names and texts. They are stored in a ConfigMap.
files: {}

# The Secret, in the release's namespace, with the variables that `config` names. After a change of it, restart the Deployment.
existingSecret: canary

# Headless Services that list the pods of a chat, for `kubernetes_service` or `address_per_node`.
nodeServices: {}
#   chat-nodes:
#     namespace: chat
#     selector: { app.kubernetes.io/component: chat-server }
#     port: 8080                    # the pods' own port

image:
  repository: registry.example.com/canary
  tag: ""                           # default: the chart's version
  pullPolicy: ""
imagePullSecrets: []

# Runs `canary config` before an install or upgrade, so that a wrong configuration does not replace an agent that works.
checkConfig: true

# The agents that this release runs, if `config` has several regions. Without an entry, one agent runs the clients of all regions.
regions: []
#   - name: eu                      # its Deployment and Service are `canary-eu`
#     nodeSelector: { topology.kubernetes.io/region: eu-west-1 }
#   - name: eu
#     instance: b                   # one of the region's `instances`: `canary-eu-b`

# Short runs of a CronJob, in place of the permanent agent.
scheduled:
  enabled: false
  schedule: "*/15 * * * *"
  minutes: 2

# The volume of each agent. `helm uninstall` keeps it.
journal:
  size: 2Gi
  storageClass: ""                  # default: that of the cluster
  existingClaim: ""

# A Role to list and watch EndpointSlices, in each namespace that a `kubernetes_service` of `config` names.
rbac:
  create: true
  namespaces: []                    # in place of those

# Who may connect to the agent, as the `from` of a NetworkPolicy. Agents in the same namespace always may.
networkPolicy:
  enabled: true
  # To /metrics and the live page. Add your ingress, and the `peers` in other clusters.
  metricsFrom:
    - namespaceSelector:
        matchLabels: { kubernetes.io/metadata.name: monitoring }
      podSelector:
        matchExpressions:
          - { key: app.kubernetes.io/name, operator: In, values: [prometheus] }
  # To `[probes] listen`, beside the chat's namespaces. The webhooks of a hosted chat come through your ingress.
  hooksFrom: []

# HTTPS if `[metrics] web_config_file` switches TLS on. The kubelet's probes and the ServiceMonitor use it.
scheme: HTTP

# A ServiceMonitor and a PrometheusRule. The operator's CRDs must be installed.
prometheusOperator:
  enabled: false
  labels: {}                        # by which your Prometheus selects them, such as `release: kube-prometheus-stack`
  endpoint: {}                      # further keys of the ServiceMonitor's endpoint, such as `basicAuth` or `tlsConfig`

# The dashboard, as a ConfigMap for Grafana's sidecar.
grafanaDashboard:
  enabled: false
  namespace: ""                     # default: that of the release
  labels: { grafana_dashboard: "1" }
  annotations: {}

# No CPU limit: an agent without enough CPU cannot judge.
resources:
  requests: { cpu: 250m, memory: 256Mi }
  limits: { memory: 512Mi }

# On OpenShift, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  seccompProfile: { type: RuntimeDefault }

# As in a pod's spec, for all pods of the release.
podAnnotations: {}
podLabels: {}
env: []
extraVolumes: []
extraVolumeMounts: []
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""

# The name of the objects. Default: that of the release, with `-canary` unless it contains that word.
fullnameOverride: ""
