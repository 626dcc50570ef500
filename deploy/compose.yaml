# Example deployment with two regions on one machine:
#   (umask 077 && echo "VALKEY_PASSWORD=$(openssl rand -hex 32)" > deploy/.env)
#   docker compose -f deploy/compose.yaml up --build
#   docker compose -f deploy/compose.yaml exec eu sh -c 'tallyring ring status --token "$(cat /run/tallyring/operator.token)"'
# Agents: http://127.0.0.1:7401 and :7402. Readers: :7501 and :7502. Prometheus: :9090. Grafana: :3000.
name: tallyring

x-settings: &settings
  TALLYRING_RING_NAME: compose
  TALLYRING_REDIS_DETAILS: "true"
  # No traffic leaves this machine, because every port is published only on loopback. Before you
  # publish one elsewhere, replace this with a certificate: see docs/operations/security.md.
  TALLYRING_TLS_ALLOW_PLAINTEXT: "true"

x-agent: &agent
  image: tallyring
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-region: &region
  <<: *agent
  pull_policy: never # built by the secrets service
  restart: unless-stopped
  stop_grace_period: 1m # time to flush buffered writes to the database
  depends_on:
    secrets: {condition: service_completed_successfully}

x-reader: &reader
  <<: *region
  # The image's health check uses this port.
  command: [reader, --config, /etc/tallyring/agent.toml, --listen, "0.0.0.0:7401"]
  volumes: ["secrets:/run/tallyring:ro"]

services:
  secrets:
    <<: *agent
    # Only this service builds the image: concurrent builds of one tag conflict.
    build: {context: .., dockerfile: deploy/Dockerfile}
    pull_policy: build
    entrypoint: [sh, /secrets.sh, /run/tallyring]
    command: []
    volumes: ["./secrets.sh:/secrets.sh:ro", "secrets:/run/tallyring"]

  eu:
    <<: *region
    environment: &eu
      <<: *settings
      TALLYRING_AGENT_REGION: eu
      TALLYRING_RING_ADVERTISE: http://eu:7401
      TALLYRING_RING_SEEDS: http://us:7401
      TALLYRING_REDIS_URL: redis://:${VALKEY_PASSWORD:-}@eu-valkey:6379/0
    ports: ["127.0.0.1:7401:7401"]
    volumes: ["eu:/var/lib/tallyring", "secrets:/run/tallyring:ro"]
  eu-reader:
    <<: *reader
    environment: *eu
    ports: ["127.0.0.1:7501:7401"]
  us:
    <<: *region
    environment: &us
      <<: *settings
      TALLYRING_AGENT_REGION: us
      TALLYRING_RING_ADVERTISE: http://us:7401
      TALLYRING_RING_SEEDS: http://eu:7401
      TALLYRING_REDIS_URL: redis://:${VALKEY_PASSWORD:-}@us-valkey:6379/0
    ports: ["127.0.0.1:7402:7401"]
    volumes: ["us:/var/lib/tallyring", "secrets:/run/tallyring:ro"]
  us-reader:
    <<: *reader
    environment: *us
    ports: ["127.0.0.1:7502:7401"]

  # Persistence is disabled because the agent rebuilds ranks from its database.
  eu-valkey: &valkey
    image: valkey/valkey:8.1
    command: [valkey-server, --save, "", --requirepass, "${VALKEY_PASSWORD:?write it to deploy/.env, as the top of compose.yaml shows}"]
    restart: unless-stopped
  us-valkey: *valkey

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
      - secrets:/run/tallyring:ro
      - prometheus:/prometheus
    depends_on:
      secrets: {condition: service_completed_successfully}
  grafana:
    image: grafana/grafana:12.0.0
    restart: unless-stopped
    environment: {GF_AUTH_ANONYMOUS_ENABLED: "true"} # read access without login
    ports: ["127.0.0.1:3000:3000"]
    volumes: ["./grafana.json:/dashboards/tallyring.json:ro"]
    configs:
      - {source: datasource, target: /etc/grafana/provisioning/datasources/prometheus.yaml}
      - {source: dashboards, target: /etc/grafana/provisioning/dashboards/tallyring.yaml}

configs:
  datasource:
    content: |
      apiVersion: 1
      datasources: [{name: Prometheus, type: prometheus, url: "http://prometheus:9090", isDefault: true}]
  dashboards:
    content: |
      apiVersion: 1
      providers: [{name: Tallyring, options: {path: /dashboards}}]

volumes: {eu: , us: , secrets: , prometheus: }
