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
      app.kubernetes.io/name: canary-scheduled
  policyTypes: [Ingress]
  ingress:
    # The chat's webhooks and push notifications, to `[probes] listen`. Those of a hosted chat come through your ingress.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: "chat"
      ports:
        - protocol: TCP
          port: hooks
