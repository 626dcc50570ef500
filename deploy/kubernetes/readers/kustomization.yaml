# Generated from deploy/helm by `make kubernetes`. Do not edit.
# Adds readers, and keeps details in Redis. List it under `components` in an overlay.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [readers.yaml]
configMapGenerator:
  - name: tallyring
    behavior: merge
    literals:
      - TALLYRING_RING_MACHINES=https://tallyring-0.tallyring-peers:7401,https://tallyring-1.tallyring-peers:7401
      - TALLYRING_REDIS_DETAILS=true
