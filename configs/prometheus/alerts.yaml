# Alerts for lsnproxy. What each means and what to do is in docs/runbook.md, under its name.
#
# critical: something does not work, and does not mend itself. warning: it works, and will not
# for ever. What several proxies see of a server is one alert, not one for each proxy.
groups:
  - name: lsnproxy
    rules:
      - alert: LsnproxyDown
        expr: up{job="lsnproxy"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The proxy {{ $labels.instance }} does not answer"
          runbook: docs/runbook.md#lsnproxydown

      - alert: LsnproxyNoLeader
        expr: max by (job) (lsnproxy_node_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No server takes writes"
          runbook: docs/runbook.md#lsnproxynoleader

      - alert: LsnproxyTwoLeaders
        expr: max by (job) (lsnproxy_leaders) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} servers say that they lead"
          runbook: docs/runbook.md#lsnproxytwoleaders

      - alert: LsnproxyFailoverBlocked
        expr: max by (job) (lsnproxy_failover_blocked) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "A change of the leader waits for somebody"
          runbook: docs/runbook.md#lsnproxyfailoverblocked

      - alert: LsnproxyCannotWrite
        expr: lsnproxy_lease_seconds == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The proxy {{ $labels.instance }} may not write"
          runbook: docs/runbook.md#lsnproxycannotwrite

      - alert: LsnproxyPoolTimeouts
        expr: sum by (job, node, database, user) (increase(lsnproxy_pool_timeouts_total[5m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Clients of {{ $labels.user }} in {{ $labels.database }} get no connection to {{ $labels.node }}"
          runbook: docs/runbook.md#lsnproxypooltimeouts

      - alert: LsnproxyPoolWaits
        expr: max by (job, node, database, user) (lsnproxy_pool_oldest_wait_seconds) > 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.user }} in {{ $labels.database }} wait for connections to {{ $labels.node }}"
          runbook: docs/runbook.md#lsnproxypoolwaits

      - alert: LsnproxyServerDown
        expr: max by (job, node) (lsnproxy_node_state{state=~"down|rejecting"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} cannot be reached"
          runbook: docs/runbook.md#lsnproxyserverdown

      - alert: LsnproxyServerDiverged
        expr: max by (job, node) (lsnproxy_node_state{state=~"diverged|foreign|ambiguous"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} has other data than the leader and serves nobody"
          runbook: docs/runbook.md#lsnproxyserverdiverged

      - alert: LsnproxyFollowerLagging
        expr: min by (job, node) (lsnproxy_node_lag_seconds) > 10 unless on (job, node) lsnproxy_node_state{state=~"down|rejecting"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} is {{ $value | humanizeDuration }} behind and serves no reads"
          runbook: docs/runbook.md#lsnproxyfollowerlagging

      - alert: LsnproxyNoHeir
        expr: max by (job) (lsnproxy_failover_foreseen_blocked) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "If the leader were lost now, nobody could take its place"
          runbook: docs/runbook.md#lsnproxynoheir

      - alert: LsnproxyVoterMissing
        expr: max by (job) (lsnproxy_voters - lsnproxy_voters_present) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the proxies that elect the coordinator are missing"
          runbook: docs/runbook.md#lsnproxyvotermissing

      - alert: LsnproxyClientsNearLimit
        expr: lsnproxy_clients > 0.9 * lsnproxy_max_clients and lsnproxy_max_clients > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} clients, near its limit"
          runbook: docs/runbook.md#lsnproxyclientsnearlimit

      - alert: LsnproxyReadsOnLeader
        expr: >-
          sum by (job) (rate(lsnproxy_read_fallbacks_total{to="leader"}[10m]))
          > 0.2 * sum by (job) (rate(lsnproxy_reads_total[10m])) > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "More than a fifth of the reads find no follower that will do"
          runbook: docs/runbook.md#lsnproxyreadsonleader

      - alert: LsnproxyLostWrites
        expr: sum by (job) (increase(lsnproxy_lost_writes_total[10m]) + increase(lsnproxy_fates_unknown_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Sessions were told that writes may be lost"
          runbook: docs/runbook.md#lsnproxylostwrites

      - alert: LsnproxyCertificateExpires
        expr: min by (job, instance) (lsnproxy_certificate_seconds) < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          runbook: docs/runbook.md#lsnproxycertificateexpires
