# Made by `make reference` from deploy/helm/canary/templates/volume.yaml
# The journal must outlast the pod. Without it the next pod, or the next scheduled run, pages again for an incident that is still open,
# and never resolves it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: canary-journal
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 2Gi
