# Made by `make reference` from deploy/helm/canary/templates/role.yaml
# The one right that `kubernetes_service` needs, in the chat's namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: canary
rules:
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
