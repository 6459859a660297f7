# Lets Argo Rollouts run the gate as a Job. The Secret `canary-gate` has regions.toml and the variables that it names.
apiVersion: argoproj.io/v1alpha1
kind: AnalysisTemplate
metadata:
  name: canary-gate
spec:
  args:
    - name: candidate
  metrics:
    - name: canary-gate
      count: 1
      failureLimit: 0
      provider:
        job:
          spec:
            backoffLimit: 0            # a second try of a refused build is a second exposure
            activeDeadlineSeconds: 660
            template:
              spec:
                restartPolicy: Never
                serviceAccountName: canary-gate
                containers:
                  - name: gate
                    image: registry.example.com/canary:0.8.0
                    command: [canary, gate, --candidate, "{{args.candidate}}", --config, /etc/canary/regions.toml]
                    envFrom: [{ secretRef: { name: canary-gate } }]
                    volumeMounts:
                      - { name: config, mountPath: /etc/canary }
                volumes:
                  - name: config
                    secret: { secretName: canary-gate }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: canary-gate }
---
# The right that `kubernetes_service` needs, in the chat's namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: canary-gate }
rules:
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: canary-gate }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: canary-gate }
subjects: [{ kind: ServiceAccount, name: canary-gate }]
