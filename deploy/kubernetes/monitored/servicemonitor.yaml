# Made by `make reference` from deploy/helm/canary/templates/servicemonitor.yaml
# Selects the agents of all regions. The alerting rules expect the job `canary`, whatever the Services are called: the job is the value
# of the label that `jobLabel` names. The label `canary-region` of the agents of single regions becomes `canary_region`.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: canary
spec:
  jobLabel: app.kubernetes.io/name
  targetLabels: [canary-region]
  selector:
    matchLabels:
      app.kubernetes.io/name: canary
  endpoints:
    - port: metrics
      honorLabels: true  # else a target label such as `node` would replace the one that names a node of the chat
      interval: 15s
      scheme: http
