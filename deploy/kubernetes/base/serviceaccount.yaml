# Made by `make reference` from deploy/helm/canary/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: canary
automountServiceAccountToken: false
