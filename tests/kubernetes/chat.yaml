# Four pods of Centrifugo that share a Redis. Their Deployment is the last object.
apiVersion: apps/v1
kind: Deployment
metadata: { name: redis }
spec:
  selector:
    matchLabels: { app: redis }
  template:
    metadata:
      labels: { app: redis }
    spec:
      containers:
        - name: redis
          image: localhost/programs:test
          command: [/redis-server, --save, "", --protected-mode, "no"]
---
apiVersion: v1
kind: Service
metadata: { name: redis }
spec:
  selector: { app: redis }
  ports:
    - port: 6379
---
apiVersion: v1
kind: ConfigMap
metadata: { name: chat }
data:
  config.yaml: |
    usage_stats: { disabled: true }
    http_server: { port: 8080 }
    health: { enabled: true }
    client:
      token: { hmac_secret_key: a-secret-that-is-made-up-for-these-tests }
    engine:
      type: redis
      redis: { address: "redis:6379" }
    channel:
      namespaces:
        - name: canary
          history_size: 1000
          history_ttl: 10m
          force_recovery: true
          allow_subscribe_for_client: true
          allow_publish_for_subscriber: true
          allow_history_for_subscriber: true
        - name: room
          allow_subscribe_for_client: true
          allow_publish_for_subscriber: true
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: chat }
spec:
  replicas: 4
  selector:
    matchLabels: { app.kubernetes.io/component: chat-server, colour: blue }
  template:
    metadata:
      labels: { app.kubernetes.io/component: chat-server, colour: blue }
    spec:
      terminationGracePeriodSeconds: 60
      containers:
        - name: chat
          image: localhost/programs:test
          command: [/centrifugo, --config, /etc/centrifugo/config.yaml]
          readinessProbe:
            httpGet: { path: /health, port: 8080 }
            initialDelaySeconds: 3
          volumeMounts:
            - { name: config, mountPath: /etc/centrifugo }
      volumes:
        - { name: config, configMap: { name: chat } }
