# Alerts for lsnproxy. docs/troubleshooting.md has a section for each alert, with its meaning and what to do.
#
# Severity critical means that something is failing and is not recovering by itself. Severity warning
# means that the service works but is at risk. Alerts about a PostgreSQL server are aggregated over
# all proxies, so each problem fires one alert.
groups:
  - name: lsnproxy
    rules:
      - alert: LsnproxyDown
        expr: up{job="lsnproxy"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Proxy {{ $labels.instance }} cannot be scraped"
          runbook: docs/troubleshooting.md#lsnproxydown

      - alert: LsnproxyNoLeader
        expr: max by (job) (lsnproxy_node_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "There is no leader, so writes are unavailable"
          runbook: docs/troubleshooting.md#lsnproxynoleader

      - alert: LsnproxyTwoLeaders
        expr: max by (job) (lsnproxy_leaders) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} servers claim to be the leader (possible split brain)"
          runbook: docs/troubleshooting.md#lsnproxytwoleaders

      - alert: LsnproxyFailoverBlocked
        expr: max by (job) (lsnproxy_failover_blocked) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A leader change is blocked and may need an operator"
          runbook: docs/troubleshooting.md#lsnproxyfailoverblocked

      - alert: LsnproxyCannotWrite
        expr: lsnproxy_lease_seconds == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Proxy {{ $labels.instance }} has no write lease and cannot write"
          runbook: docs/troubleshooting.md#lsnproxycannotwrite

      - alert: LsnproxyLeaderCannotCommit
        expr: max by (job) (lsnproxy_health_problem{reason="cannot_commit"}) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The leader answers but cannot commit, so writes hang or fail"
          runbook: docs/troubleshooting.md#lsnproxyleadercannotcommit

      # LsnproxyNoLeader, LsnproxyCannotWrite and LsnproxyLeaderCannotCommit report the reasons that are left out.
      - alert: LsnproxyClientsBlocked
        expr: lsnproxy_health_problem{reason!~"no_leader|no_lease|cannot_commit"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Clients of {{ $labels.instance }} are blocked: {{ $labels.reason }}"
          runbook: docs/troubleshooting.md#lsnproxyclientsblocked

      - alert: LsnproxyNotHealthy
        expr: lsnproxy_health > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not been healthy for 30 minutes"
          runbook: docs/troubleshooting.md#lsnproxynothealthy

      - alert: LsnproxyPoolTimeouts
        expr: sum by (job, node, database, user) (increase(lsnproxy_pool_timeouts_total[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Clients of user {{ $labels.user }} in database {{ $labels.database }} time out waiting for a connection to {{ $labels.node }}"
          runbook: docs/troubleshooting.md#lsnproxypooltimeouts

      - alert: LsnproxyPoolWaits
        expr: max by (job, node, database, user) (lsnproxy_pool_oldest_wait_seconds) > 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Clients of user {{ $labels.user }} in database {{ $labels.database }} wait more than 1s for a connection to {{ $labels.node }}"
          runbook: docs/troubleshooting.md#lsnproxypoolwaits

      - alert: LsnproxyServerDown
        expr: max by (job, node) (lsnproxy_node_state{state=~"down|rejecting"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} is down or not accepting connections"
          runbook: docs/troubleshooting.md#lsnproxyserverdown

      - alert: LsnproxyServerDiverged
        expr: max by (job, node) (lsnproxy_node_state{state=~"diverged|foreign|ambiguous"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} is out of rotation: it has diverged from the leader, belongs to another cluster, or has an ambiguous address"
          runbook: docs/troubleshooting.md#lsnproxyserverdiverged

      - alert: LsnproxyFollowerLagging
        expr: min by (job, node) (lsnproxy_node_lag_seconds) > 10 unless on (job, node) lsnproxy_node_state{state=~"down|rejecting"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Follower {{ $labels.node }} has a replication lag of {{ $value | humanizeDuration }}"
          runbook: docs/troubleshooting.md#lsnproxyfollowerlagging

      - alert: LsnproxyNoHeir
        expr: max by (job) (lsnproxy_failover_foreseen_blocked) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "No follower could be promoted if the leader failed now"
          runbook: docs/troubleshooting.md#lsnproxynoheir

      - alert: LsnproxyClusterLinkBlocked
        expr: lsnproxy_cluster_link_blocked == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.protocol }} is blocked between {{ $labels.instance }} and the proxy {{ $labels.peer }}"
          runbook: docs/troubleshooting.md#lsnproxyclusterlinkblocked

      - alert: LsnproxyClusterDiskFailed
        expr: lsnproxy_cluster_disk_failed == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not vote because it cannot write to cluster.data"
          runbook: docs/troubleshooting.md#lsnproxyclusterdiskfailed

      - alert: LsnproxyRepeatedFailovers
        expr: max by (job) (lsnproxy_failover_limited) == 1
        labels: {severity: warning}
        annotations:
          summary: "The leader has failed repeatedly, so the next failover will be delayed"
          runbook: docs/troubleshooting.md#lsnproxyrepeatedfailovers

      - alert: LsnproxyVoterMissing
        expr: max by (job) (lsnproxy_voters - lsnproxy_voters_present) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Voting proxies missing from the election: {{ $value }}"
          runbook: docs/troubleshooting.md#lsnproxyvotermissing

      - alert: LsnproxyClientsNearLimit
        expr: lsnproxy_clients > 0.9 * lsnproxy_max_clients and lsnproxy_max_clients > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} clients, more than 90% of max_clients"
          runbook: docs/troubleshooting.md#lsnproxyclientsnearlimit

      - alert: LsnproxyReadsOnLeader
        expr: >-
          sum by (job) (rate(lsnproxy_read_fallbacks_total{to="leader"}[10m]))
          > 0.2 * sum by (job) (rate(lsnproxy_reads_total[10m])) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "More than 20% of reads fall back to the leader"
          runbook: docs/troubleshooting.md#lsnproxyreadsonleader

      - alert: LsnproxyLostWrites
        expr: sum by (job) (increase(lsnproxy_lost_writes_total[10m]) + increase(lsnproxy_fates_unknown_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Sessions were told that a failover may have lost their writes"
          runbook: docs/troubleshooting.md#lsnproxylostwrites

      - alert: LsnproxyCertificateExpires
        expr: min by (job, instance) (lsnproxy_certificate_seconds) < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/troubleshooting.md#lsnproxycertificateexpires
