# helm install lsnproxy packaging/chart --set 'nodes={db-0.db:5432,db-1.db:5432}' --set monitor.password=...
#
# Applications connect to lsnproxy:6432 with their own roles and passwords.

# The servers, in any order.
nodes: []

# The proxy's own login. With the REPLICATION attribute and a replication line in pg_hba.conf, each
# pod streams the leader's WAL and more reads run on followers. That takes one WAL sender for each
# pod, and one more during a rollout (docs/followers.md).
monitor:
  user: lsnproxy
  password: ""
  # An existing Secret with the key monitor-password, in place of the password.
  secret: ""

# The token for commands over HTTP, such as `kubectl exec deploy/lsnproxy -- lsnproxy reload`. They
# need it from loopback too, because a sidecar passes on the requests of others from there. Probes
# and metrics need none. It is config.http_token, or else a random one that upgrades keep. With
# config.http_token_file, give commands that file by --http-token-file.
httpToken:
  required: true
  # An existing Secret with the key http-token. Use one if you render with `helm template`, which
  # makes a new token each time.
  secret: ""

# All other keys of the configuration, as in configs/lsnproxy.yaml.
config: {}

# How a pod leaves.
drain:
  # Seconds until no new clients are sent to it.
  sleep: 5
  # Seconds that clients may take to finish their transactions: shutdown_grace.
  grace: 60

replicas: 3
# How many pods may be missing when nodes are drained.
maxUnavailable: 1

image: {repository: lsnproxy, tag: latest, pullPolicy: IfNotPresent}

resources:
  requests: {cpu: 500m, memory: 256Mi}

# For certificates, say. As in a pod and in a container.
volumes: []
volumeMounts: []
