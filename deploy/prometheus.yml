# Used by compose.yaml. For other deployments, list your agents and any separate readers, and set a token with the `read` scope.
global: {scrape_interval: 15s}
rule_files: [alerts.yml]
scrape_configs:
  - job_name: tallyring
    params: {shard: [all]}
    # With built-in TLS, add `scheme: https` and `tls_config: {ca_file: /run/tallyring/ca.pem}`.
    authorization: {credentials_file: /run/tallyring/prometheus.token}
    static_configs:
      - targets: ["eu:7401", "us:7401", "eu-reader:7401", "us-reader:7401"]
