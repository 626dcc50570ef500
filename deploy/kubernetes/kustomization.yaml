# Generated from deploy/helm by `make kubernetes`. Do not edit.
# One region: two agents and their Valkey. Set your image and values in one overlay per region;
# see docs/operations/kubernetes.md.
resources: [agents.yaml, valkey.yaml]
configMapGenerator:
  - name: tallyring
    literals:
      - TALLYRING_AGENT_REGION=eu
      - TALLYRING_RING_NAME=production
      - PEER_DOMAIN=tallyring-peers
      - TALLYRING_RING_SEEDS=https://tallyring-0.tallyring-peers:7401,https://tallyring-1.tallyring-peers:7401
      - TALLYRING_AGENT_REJOIN=true
      - TALLYRING_TLS_CERT_FILE=/run/tallyring-tls/tls.crt
      - TALLYRING_TLS_KEY_FILE=/run/tallyring-tls/tls.key
      - TALLYRING_TLS_CA_FILE=/run/tallyring-tls/ca.crt
      - TALLYRING_TLS_MUTUAL=false
