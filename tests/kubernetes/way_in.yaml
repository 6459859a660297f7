# The users' way to the chat's pods: Traefik, an Ingress, and a Service. Each namespace has its own Traefik, which a play may stop.
apiVersion: v1
kind: Service
metadata: { name: chat }
spec:
  selector: { app.kubernetes.io/component: chat-server, colour: blue }
  ports:
    - { name: http, port: 80, targetPort: 8080 }
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: { name: chat }
spec:
  rules:
    - http:
        paths:
          - { path: /, pathType: Prefix, backend: { service: { name: chat, port: { name: http } } } }
---
apiVersion: v1
kind: ServiceAccount
metadata: { name: ingress }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: ingress }
rules:
  - apiGroups: ["", discovery.k8s.io, networking.k8s.io]
    resources: [services, secrets, endpointslices, ingresses]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: ingress }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: ingress }
subjects:
  - { kind: ServiceAccount, name: ingress }
---
apiVersion: v1
kind: Service
metadata: { name: ingress }
spec:
  selector: { app: ingress }
  ports:
    - { name: http, port: 80, targetPort: 8000 }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: ingress }
spec:
  strategy:                           # as in Traefik's own chart
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector:
    matchLabels: { app: ingress }
  template:
    metadata:
      labels: { app: ingress }
    spec:
      serviceAccountName: ingress
      containers:
        - name: traefik
          image: localhost/programs:test
          command:
            - /traefik
            - --global.checknewversion=false
            - --global.sendanonymoususage=false
            - --entrypoints.web.address=:8000
            - --ping
            - --providers.kubernetesingress.namespaces=$(NAMESPACE)
            - --providers.kubernetesingress.disableclusterscoperesources=true
          env:
            - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
          readinessProbe:
            httpGet: { path: /ping, port: 8080 }
            initialDelaySeconds: 2
            periodSeconds: 3
            timeoutSeconds: 3
          volumeMounts:
            - { name: program, mountPath: /traefik, readOnly: true }
      volumes:                        # in the image, its 270 MB would double the time that the node takes to start
        - { name: program, hostPath: { path: /usr/bin/traefik, type: File } }
