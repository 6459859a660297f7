# Made by `make reference` from deploy/helm/canary/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: canary
spec:
  replicas: 1
  strategy:
    type: Recreate                  # only one agent may use the journal and the users at a time
  selector:
    matchLabels:
      app.kubernetes.io/name: canary
  template:
    metadata:
      labels:
        app.kubernetes.io/name: canary
    spec:
      serviceAccountName: canary
      automountServiceAccountToken: true    # only `kubernetes_service` uses it, with the right of the Role
      terminationGracePeriodSeconds: 60     # for open heartbeats and for traces not yet exported
      securityContext:
        fsGroup: 10001
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      volumes:
        - name: config
          configMap:
            name: canary
        - name: journal
          persistentVolumeClaim:
            claimName: canary-journal
        - name: tmp
          emptyDir:
            sizeLimit: 64Mi
      containers:
        - name: canary
          image: registry.example.com/canary:0.8.0
          terminationMessagePolicy: FallbackToLogsOnError   # `kubectl describe pod` shows why it has exited
          env:
            - { name: CANARY_CONFIG, value: /etc/canary/regions.toml }   # also for `kubectl exec`
          envFrom:
            - secretRef:
                name: canary
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 250m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - { name: config, mountPath: /etc/canary, readOnly: true }
            - { name: journal, mountPath: /var/lib/canary }
            - { name: tmp, mountPath: /tmp }
          # The probes need this address, whatever `[metrics] listen` says.
          args: [run, --json-changes, "--listen=:9464", --config, /etc/canary/regions.toml, --journal, /var/lib/canary/canary.sqlite]
          ports:
            - name: metrics
              containerPort: 9464
            - name: hooks                   # open only if a function needs `[probes] listen`
              containerPort: 9465
          startupProbe:                     # after a deletion, it first waits up to 60 s for the old pod
            httpGet: { path: /healthz, port: metrics, scheme: HTTP }
            periodSeconds: 2
            failureThreshold: 60
          livenessProbe:                    # the event loop runs
            httpGet: { path: /healthz, port: metrics, scheme: HTTP }
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:                   # it judges deliveries; a shard that is down changes neither probe
            httpGet: { path: /readyz, port: metrics, scheme: HTTP }
            periodSeconds: 10
            timeoutSeconds: 5
