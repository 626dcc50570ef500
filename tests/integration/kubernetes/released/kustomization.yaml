# One region: two agents and their Valkey. Set your image and values in one overlay per region;
# see docs/operations/deploy.md.
resources: [agents.yaml, valkey.yaml]
configMapGenerator:
  - name: tallyring
    literals:
      - TALLYRING_AGENT_REGION=eu
      - TALLYRING_RING_NAME=production
      - TALLYRING_REDIS_URL=redis://tallyring-valkey:6379/0
      # Agents in every region must be able to reach http://POD.PEER_DOMAIN:7401, such as tallyring-0.eu.example.com.
      - PEER_DOMAIN=tallyring-peers
      # List agents from this and other regions. Use the same list everywhere.
      - TALLYRING_RING_SEEDS=http://tallyring-0.tallyring-peers:7401,http://tallyring-1.tallyring-peers:7401
