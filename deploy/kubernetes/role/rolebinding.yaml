# Made by `make reference` from deploy/helm/canary/templates/rolebinding.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: canary
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: canary
subjects:
  - kind: ServiceAccount
    name: canary
    namespace: default
