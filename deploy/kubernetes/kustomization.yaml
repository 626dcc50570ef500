# Generated from deploy/helm by `make kubernetes`. Do not edit.
# One region: two agents and their Valkey. Set your image and values in one overlay per region;
# see docs/operations/kubernetes.md.
resources: [agents.yaml, valkey.yaml]
configMapGenerator:
  - name: tallyring
    literals:
      - TALLYRING_AGENT_REGION=eu
      - TALLYRING_RING_NAME=production
      - TALLYRING_REDIS_URL=redis://tallyring-valkey:6379/0
      - PEER_DOMAIN=tallyring-peers
      - TALLYRING_RING_SEEDS=http://tallyring-0.tallyring-peers:7401,http://tallyring-1.tallyring-peers:7401
      - TALLYRING_AGENT_REJOIN=true
