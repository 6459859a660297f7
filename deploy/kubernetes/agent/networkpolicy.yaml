# Made by `make reference` from deploy/helm/canary/templates/networkpolicy.yaml
# Who may connect to the agent. The kubelet's probes are not affected: traffic from a pod's own node is always allowed. A cluster whose
# network plugin does not support NetworkPolicy ignores this object.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: canary
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: canary
  policyTypes: [Ingress]
  ingress:
    # Prometheus, and the `[agent] peers`. For a peer in another cluster, add an `ipBlock`, or the pods of your ingress.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
          podSelector:
            matchExpressions:
            - key: app.kubernetes.io/name
              operator: In
              values:
              - prometheus
        - podSelector:
            matchExpressions:       # kustomize would add the label of a region to matchLabels
              - { key: app.kubernetes.io/name, operator: In, values: [canary, canary-scheduled] }
      ports:
        - protocol: TCP
          port: metrics
    # The chat's webhooks and push notifications, to `[probes] listen`. Those of a hosted chat come through your ingress.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: "chat"
      ports:
        - protocol: TCP
          port: hooks
