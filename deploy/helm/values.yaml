# `tallyring size --helm` prints the values that depend on your load.

# Required: this region's name, the image built from deploy/Dockerfile, and one of the `tls` values.
region: ""
image: ""

ring: production
# The peer domain of every region, such as {eu: eu.example.com, us: us.example.com}. All regions
# must reach a pod at POD.DOMAIN. Leave it empty for a single region.
regions: {}
# URLs of other agents, for regions outside Kubernetes or with other pod names.
seeds: []
# The Secret with ring.secret, tokens.toml, and either redis.password or redis.url.
secret: tallyring

# Identical in all regions. To increase it, see `split`.
shards: 1
# Set this for the one upgrade that increases `shards`, after stopping the agents.
split: false
# Set this for an upgrade that must proceed although some agent pods are not ready.
repair: false

agents:
  # Each group is a StatefulSet that runs shards / groups shards. Cannot change after installation.
  groups: 1
  # Pods per group. Each has a full copy of the group's shards.
  replicas: 2
  # Spread each group's pods over zones. Nodes without a zone label are not used.
  acrossZones: true
  # Requests per shard. The memory limit is twice the request.
  milliCpuPerShard: 1000
  memoryMiBPerShard: 1024
  # Volume per pod. The class must provide block storage, since SQLite needs reliable locks.
  storage: 64Gi
  storageClass: ""
  # Volume of the pods that run shard 0, which also store all final standings. Default: `storage`.
  shard0Storage: ""

readers:
  # `auto` is true for a new installation, and false for a release that predates this value.
  # `helm template` cannot tell them apart, so there it is false.
  enabled: auto
  # Each pod is one process. The autoscaler needs the cluster's metrics API.
  min: 2
  max: 8
  cpuPercent: 60
  resources:
    requests: {cpu: "1", memory: 512Mi}

# Pods that receive writes and divide them among the shards. They have the readers' resources.
receivers: 0

redis:
  # Keep `data` and exact times in Redis, so that reads call no agent. About doubles its memory use.
  # `auto` is decided as for readers.enabled.
  details: auto
  # Use the server at redis.url in the Secret. The values below apply only to the bundled Valkey.
  external: false
  image: valkey/valkey:8.1
  # Require redis.password from the Secret. It becomes part of a URL, so use letters and digits.
  password: true
  # Keep it below the memory request. Empty means no limit.
  maxmemory: 1gb
  resources:
    requests: {cpu: 500m, memory: 1280Mi}

backup:
  # s3://BUCKET/PREFIX. Empty disables scheduled backups.
  to: ""
  # Upload new commits every ten seconds, and a full copy daily instead of at `every`.
  continuous: false
  every: 15m
  keep: 14d
  # If no other agent has data, an empty pod restores the latest backup, or the one for this time.
  restore: ""
  # Also keep an archive of every accepted result there.
  archive: false
  # A Secret of AWS_* variables, or a service account with access to the bucket.
  secret: ""
  serviceAccount: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt.
  secret: ""
  mutual: false
  # Allow plain HTTP: without `secret` if a service mesh encrypts, or with it while you switch to TLS.
  allowPlaintext: false

# Other environment variables of agents and readers, such as {TALLYRING_AGENT_LOG_LEVEL: debug}.
settings: {}
# For Kustomize: pods read their settings from the ConfigMap, and a change does not restart them.
settingsFromConfigMap: false
# For every pod: imagePullSecrets, nodeSelector, tolerations and priorityClassName.
pod: {}
