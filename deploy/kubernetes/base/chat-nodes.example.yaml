# Made by `make reference` from deploy/helm/canary/templates/nodeservice.yaml
# Lists the pods of the chat. Its name in DNS has one address for each ready pod.
apiVersion: v1
kind: Service
metadata:
  name: chat-nodes
  namespace: chat
spec:
  clusterIP: None
  selector:
    # Not `app`, `name` or `app.kubernetes.io/name` with Flagger, which changes one of these on the pods that serve.
    app.kubernetes.io/component: chat-server
  ports:
    - name: http
      port: 8080                    # the pods' own port: a headless Service translates none
