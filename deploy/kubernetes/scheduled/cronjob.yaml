# Made by `make reference` from deploy/helm/canary/templates/cronjob.yaml
apiVersion: batch/v1
kind: CronJob
metadata:
  name: canary
spec:
  schedule: "*/15 * * * *"
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 60
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 3
  jobTemplate:
    spec:
      backoffLimit: 0               # a retry that succeeds would hide the failure that the first run found
      activeDeadlineSeconds: 300
      template:
        metadata:
          labels:
            app.kubernetes.io/name: canary-scheduled
        spec:
          restartPolicy: Never
          serviceAccountName: canary
          automountServiceAccountToken: true    # only `kubernetes_service` uses it, with the right of the Role
          terminationGracePeriodSeconds: 60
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
              args: [run, --for, 2m, --config, /etc/canary/regions.toml, --journal, /var/lib/canary/canary.sqlite]
              ports:
                - name: hooks               # open only if a function needs `[probes] listen`
                  containerPort: 9465
