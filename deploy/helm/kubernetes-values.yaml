# The values from which `make kubernetes` generates deploy/kubernetes. Existing installations depend
# on them: their volume size is immutable, and their Secret has no Redis password.
region: eu
image: tallyring
regions: {eu: tallyring-peers}
agents: {acrossZones: false, storage: 20Gi}
settingsFromConfigMap: true # Kustomize gives each version of it a new name
redis:
  password: false
  maxmemory: ""
  resources:
    requests: {memory: 1Gi}
