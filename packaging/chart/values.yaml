# helm install lsnproxy packaging/chart --set 'nodes={db-0.db:5432,db-1.db:5432}' --set monitor.password=...
#
# Applications connect to lsnproxy:6432 with their own roles and passwords.

# The PostgreSQL servers as HOST:PORT, in any order.
nodes: []

# Instead of nodes: use the instances of a CloudNativePG cluster and verify their certificates.
cloudnativepg:
  # The name of a Cluster in the release's namespace.
  cluster: ""
  # The Secret with the servers' CA (key ca.crt), if it is not the operator's CLUSTER-ca.
  caSecret: ""

# Run the proxies as a cluster that elects a coordinator, which config.failover.mode: promote
# needs. The pods then belong to a StatefulSet, and writes need a majority of the voters.
cluster:
  enabled: false
  # The first pods are the voters. The number applies only at the first start; later, use
  # `lsnproxy voter`.
  voters: 3
  # The key for the traffic between proxies: openssl rand -base64 32.
  key: ""
  # Name of an existing Secret with the key cluster-key, to use instead of key.
  secret: ""
  # Each pod's volume for its votes. An empty className selects the default class.
  storage: {size: 1Gi, className: ""}

# The role that the proxy uses for monitoring. With the REPLICATION attribute and a replication
# line in pg_hba.conf, each pod streams the leader's WAL and more reads run on followers. That
# takes one WAL sender for each pod, and one more during a rollout (docs/wal-stream.md).
monitor:
  user: lsnproxy
  password: ""
  # Name of an existing Secret to use instead of password, and the password's key in it.
  secret: ""
  secretKey: monitor-password

# The token for commands over HTTP, such as `kubectl exec deploy/lsnproxy -- lsnproxy reload`. It
# is required from loopback too, because a sidecar forwards remote requests from that address.
# Probes and metrics need no token. The token is config.http_token if set, otherwise a random
# value that is kept across upgrades. With config.http_token_file, pass that file to commands with
# --http-token-file.
httpToken:
  required: true
  # An existing Secret with the key http-token. Use one if you render with `helm template`, which
  # makes a new token each time.
  secret: ""

# All other keys of the configuration, as in configs/lsnproxy.yaml.
config: {}

# Graceful shutdown of a pod.
drain:
  # Seconds to wait before shutting down, so that the Service stops sending new clients.
  sleep: 5
  # Seconds that clients may take to finish their transactions: shutdown_grace.
  grace: 60

replicas: 3
# How many pods may be unavailable while Kubernetes nodes are drained.
maxUnavailable: 1

image: {repository: lsnproxy, tag: latest, pullPolicy: IfNotPresent}

resources:
  requests: {cpu: 500m, memory: 256Mi}

# Extra pod volumes and container mounts, for example for certificates.
volumes: []
volumeMounts: []
