# The values from which `make kubernetes` generates deploy/kubernetes. The volume size of existing
# installations is immutable.
region: eu
image: tallyring
regions: {eu: tallyring-peers}
agents: {acrossZones: false, storage: 20Gi}
settingsFromConfigMap: true # Kustomize gives each version of it a new name
tls: {secret: tallyring-tls}
redis:
  maxmemory: ""
  resources:
    requests: {memory: 1Gi}
