# A run of two minutes four times an hour, instead of the permanent agent: kubectl apply -k deploy/kubernetes/scheduled
# Do not apply both: they would use the same users, and a chat limits how much a user may send.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
  - cronjob.yaml
  - networkpolicy.yaml
  - service.yaml
