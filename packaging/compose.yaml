# A leader with two followers, three proxies, Prometheus and Grafana:
#
#   docker compose -f packaging/compose.yaml up --build
#
#   psql postgresql://postgres:postgres@127.0.0.1:6432/postgres     the first proxy; 6433 and 6434 are the others
#   http://127.0.0.1:9432                                           its web UI
#   http://127.0.0.1:3000                                           Grafana
#
# Kill the leader (docker compose -f packaging/compose.yaml kill db1) and keep writing: the
# proxies promote a follower. Do not use this file in production; it contains passwords.

x-follower: &follower
  image: postgres:17
  user: postgres
  environment: {PGPASSWORD: postgres}
  configs: [{source: follow, target: /follow.sh}]

x-proxy: &proxy
  image: lsnproxy
  build: ..
  environment: {LSNPROXY_HTTP_TOKEN: demo} # for lsnproxy commands run in the container
  command: [serve, /etc/lsnproxy/lsnproxy.yaml]
  configs: [{source: lsnproxy, target: /etc/lsnproxy/lsnproxy.yaml}]
  stop_grace_period: 20s
  restart: unless-stopped

services:
  db1:
    image: postgres:17
    command: [postgres, -c, cluster_name=db1, -c, wal_log_hints=on]
    environment: {POSTGRES_PASSWORD: postgres}
    configs: [{source: replication, target: /docker-entrypoint-initdb.d/replication.sh}]
  db2:
    <<: *follower
    command: [bash, /follow.sh, db2]
  db3:
    <<: *follower
    command: [bash, /follow.sh, db3]

  proxy1:
    <<: *proxy
    hostname: proxy1
    ports: ["6432:6432", "9432:9432"]
  proxy2:
    <<: *proxy
    hostname: proxy2
    ports: ["6433:6432", "9433:9432"]
  proxy3:
    <<: *proxy
    hostname: proxy3
    ports: ["6434:6432", "9434:9432"]

  prometheus:
    image: prom/prometheus
    configs: [{source: prometheus, target: /etc/prometheus/prometheus.yml}]
    ports: ["9090:9090"]
  grafana:
    image: grafana/grafana
    environment: {GF_AUTH_ANONYMOUS_ENABLED: "true", GF_AUTH_ANONYMOUS_ORG_ROLE: Admin}
    configs: [{source: datasource, target: /etc/grafana/provisioning/datasources/prometheus.yaml}]
    ports: ["3000:3000"]

configs:
  lsnproxy:
    content: |
      nodes: [db1:5432, db2:5432, db3:5432]
      listen: :6432
      http: :9432
      http_token: demo
      http_token_required: true
      monitor: {user: postgres, password: postgres}
      failover: {mode: promote}
      cluster:
        bind: 0.0.0.0:7946
        join: [proxy1:7946, proxy2:7946, proxy3:7946]
        voters: [proxy1, proxy2, proxy3]
        data: /var/lib/lsnproxy
        key: bHNucHJveHktZGVtby1rZQ==
  replication:
    content: |
      echo 'host replication all all scram-sha-256' >> "$$PGDATA/pg_hba.conf"
  follow:
    content: |
      set -e
      if [ ! -s "$$PGDATA/PG_VERSION" ]; then
        until pg_basebackup -D "$$PGDATA" -d "host=db1 user=postgres" -R -C -S "$$1"; do
          sleep 1
        done
      fi
      chmod 700 "$$PGDATA"
      exec postgres -c cluster_name="$$1"
  prometheus:
    content: |
      global: {scrape_interval: 5s}
      scrape_configs:
        - job_name: lsnproxy
          static_configs: [{targets: [proxy1:9432, proxy2:9432, proxy3:9432]}]
  datasource:
    content: |
      apiVersion: 1
      datasources: [{name: Prometheus, type: prometheus, url: "http://prometheus:9090", isDefault: true}]
