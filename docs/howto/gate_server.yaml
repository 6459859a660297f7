# Runs gate_server.py in Kubernetes. Replace the image and the two namespaces; see gate.md.
apiVersion: apps/v1
kind: Deployment
metadata: { name: canary-gate, namespace: observability }
spec:
  replicas: 1                         # two gates at a time would use the same users
  strategy: { type: Recreate }
  selector: { matchLabels: { app: canary-gate } }
  template:
    metadata: { labels: { app: canary-gate } }
    spec:
      serviceAccountName: canary-gate
      containers:
        - name: gate
          image: registry.example.com/canary:0.8.0
          command: [python, /opt/gate/gate_server.py, "8080", --config, /etc/canary/regions.toml]
          envFrom: [{ secretRef: { name: canary-gate } }]
          volumeMounts:
            - { name: config, mountPath: /etc/canary }
            - { name: program, mountPath: /opt/gate }
      volumes:
        - name: config
          secret: { secretName: canary-gate }
        - name: program
          configMap: { name: canary-gate }
---
apiVersion: v1
kind: Service
metadata: { name: canary-gate, namespace: observability }
spec:
  selector: { app: canary-gate }
  ports: [{ port: 8080 }]
---
# The server requires no password. Admit only the namespace of your rollout controller.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: { name: canary-gate, namespace: observability }
spec:
  podSelector: { matchLabels: { app: canary-gate } }
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchExpressions:
              - { key: kubernetes.io/metadata.name, operator: In, values: [argo-rollouts, flagger-system] }
      ports: [{ protocol: TCP, port: 8080 }]
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: canary-gate, namespace: observability }
---
# The right that `kubernetes_service` needs, in the chat's namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: canary-gate, namespace: chat }
rules:
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: canary-gate, namespace: chat }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: canary-gate }
subjects: [{ kind: ServiceAccount, name: canary-gate, namespace: observability }]
