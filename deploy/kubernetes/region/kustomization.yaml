# What the agents of all regions have in common. Apply a region, not this folder: kubectl apply -k deploy/kubernetes/eu
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../agent
configMapGenerator:
  - name: canary
    behavior: replace
    files:
      - regions.toml
patches:
  # The region and the name of the agent are labels of the pod, which the folder of the region sets.
  - target:
      kind: Deployment
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: CANARY_REGION
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['canary-region']
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: CANARY_INSTANCE
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['canary-instance']
      - op: add
        path: /spec/template/spec/containers/0/args/-
        value: --region=$(CANARY_REGION)
