# Made by `make reference` from deploy/helm/canary/templates/service.yaml
apiVersion: v1
kind: Service
metadata:
  name: canary
  labels:
    app.kubernetes.io/name: canary
spec:
  publishNotReadyAddresses: true    # the metrics matter most while the agent cannot judge, and webhooks come seconds after its start
  selector:
    app.kubernetes.io/name: canary
  ports:
    - name: metrics
      port: 9464
      targetPort: metrics
    - name: hooks                   # for the chat's webhooks and push notifications: `[probes] url`
      port: 9465
      targetPort: hooks
