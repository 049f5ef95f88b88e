# Tests of the alert rules. Run them with: promtool test rules alerts_test.yaml
# The first test checks that no alert fires on a healthy cluster. Each other test makes one alert fire.
rule_files: [alerts.yaml]
evaluation_interval: 15s

tests:
  - name: healthy cluster
    interval: 15s
    input_series:
      - {series: 'up{job="lsnproxy",instance="p1:9432"}', values: 1x500}
      - {series: 'lsnproxy_leaders{job="lsnproxy",instance="p1:9432"}', values: 1x500}
      - {series: 'lsnproxy_node_leader{job="lsnproxy",instance="p1:9432",node="n1:5432"}', values: 1x500}
      - {series: 'lsnproxy_node_leader{job="lsnproxy",instance="p1:9432",node="n2:5432"}', values: 0x500}
      - {series: 'lsnproxy_node_state{job="lsnproxy",instance="p1:9432",node="n2:5432",role="follower",state="usable"}', values: 1x500}
      - {series: 'lsnproxy_node_lag_seconds{job="lsnproxy",instance="p1:9432",node="n2:5432"}', values: 0.002x500}
      - {series: 'lsnproxy_failover_blocked{job="lsnproxy",instance="p1:9432"}', values: 0x500}
      - {series: 'lsnproxy_failover_foreseen_blocked{job="lsnproxy",instance="p1:9432"}', values: 0x500}
      - {series: 'lsnproxy_lease_seconds{job="lsnproxy",instance="p1:9432"}', values: 2.5x500}
      - {series: 'lsnproxy_voters{job="lsnproxy",instance="p1:9432"}', values: 3x500}
      - {series: 'lsnproxy_cluster_disk_failed{job="lsnproxy",instance="p1:9432"}', values: 0x500}
      - {series: 'lsnproxy_voters_present{job="lsnproxy",instance="p1:9432"}', values: 3x500}
      - {series: 'lsnproxy_pool_timeouts_total{job="lsnproxy",instance="p1:9432",node="n1:5432",database="shop",user="app"}', values: 7x500}
      - {series: 'lsnproxy_pool_oldest_wait_seconds{job="lsnproxy",instance="p1:9432",node="n1:5432",database="shop",user="app"}', values: 0.01x500}
      - {series: 'lsnproxy_clients{job="lsnproxy",instance="p1:9432"}', values: 5000x500}
      - {series: 'lsnproxy_max_clients{job="lsnproxy",instance="p1:9432"}', values: 0x500}
      - {series: 'lsnproxy_read_fallbacks_total{job="lsnproxy",instance="p1:9432",to="leader",reason="no usable follower"}', values: 0+15x500}
      - {series: 'lsnproxy_reads_total{job="lsnproxy",instance="p1:9432",node="n2:5432",role="follower",level="session",reason="stays on its follower"}', values: 0+1500x500}
      - {series: 'lsnproxy_lost_writes_total{job="lsnproxy",instance="p1:9432"}', values: 2x500}
      - {series: 'lsnproxy_fates_unknown_total{job="lsnproxy",instance="p1:9432"}', values: 0x500}
      - {series: 'lsnproxy_certificate_seconds{job="lsnproxy",instance="p1:9432"}', values: 7776000-15x500}
      - {series: 'lsnproxy_health{job="lsnproxy",instance="p1:9432"}', values: 0x500}
      - {series: 'lsnproxy_health_problem{job="lsnproxy",instance="p1:9432",reason="paused"}', values: 0x500}
      - {series: 'lsnproxy_health_problem{job="lsnproxy",instance="p1:9432",reason="cannot_commit"}', values: 0x500}
    alert_rule_test:
      - {eval_time: 2h, alertname: LsnproxyLeaderCannotCommit}
      - {eval_time: 2h, alertname: LsnproxyClientsBlocked}
      - {eval_time: 2h, alertname: LsnproxyNotHealthy}
      - {eval_time: 2h, alertname: LsnproxyDown}
      - {eval_time: 2h, alertname: LsnproxyNoLeader}
      - {eval_time: 2h, alertname: LsnproxyTwoLeaders}
      - {eval_time: 2h, alertname: LsnproxyFailoverBlocked}
      - {eval_time: 2h, alertname: LsnproxyCannotWrite}
      - {eval_time: 2h, alertname: LsnproxyPoolTimeouts}
      - {eval_time: 2h, alertname: LsnproxyPoolWaits}
      - {eval_time: 2h, alertname: LsnproxyServerDown}
      - {eval_time: 2h, alertname: LsnproxyServerDiverged}
      - {eval_time: 2h, alertname: LsnproxyFollowerLagging}
      - {eval_time: 2h, alertname: LsnproxyNoHeir}
      - {eval_time: 2h, alertname: LsnproxyClusterLinkBlocked}
      - {eval_time: 2h, alertname: LsnproxyClusterDiskFailed}
      - {eval_time: 2h, alertname: LsnproxyVoterMissing}
      - {eval_time: 2h, alertname: LsnproxyClientsNearLimit}
      - {eval_time: 2h, alertname: LsnproxyReadsOnLeader}
      - {eval_time: 2h, alertname: LsnproxyLostWrites}
      - {eval_time: 2h, alertname: LsnproxyCertificateExpires}

  - name: LsnproxyDown
    interval: 15s
    input_series:
      - {series: 'up{job="lsnproxy",instance="p1:9432"}', values: "1 0x20"}
    alert_rule_test:
      - eval_time: 3m
        alertname: LsnproxyDown
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: critical, instance: "p1:9432"}
            exp_annotations:
              summary: "Proxy p1:9432 cannot be scraped"
              runbook: docs/troubleshooting.md#lsnproxydown

  - name: LsnproxyNoLeader
    interval: 15s
    input_series:
      - {series: 'lsnproxy_node_leader{job="lsnproxy",instance="p1:9432",node="n1:5432"}', values: "1 0x20"}
      - {series: 'lsnproxy_node_leader{job="lsnproxy",instance="p1:9432",node="n2:5432"}', values: 0x21}
    alert_rule_test:
      - eval_time: 3m
        alertname: LsnproxyNoLeader
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: critical}
            exp_annotations:
              summary: "There is no leader, so writes are unavailable"
              runbook: docs/troubleshooting.md#lsnproxynoleader

  - name: LsnproxyTwoLeaders
    interval: 15s
    input_series:
      - {series: 'lsnproxy_leaders{job="lsnproxy",instance="p1:9432"}', values: "1 2x20"}
    alert_rule_test:
      - eval_time: 3m
        alertname: LsnproxyTwoLeaders
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: critical}
            exp_annotations:
              summary: "2 servers claim to be the leader (possible split brain)"
              runbook: docs/troubleshooting.md#lsnproxytwoleaders

  - name: LsnproxyFailoverBlocked
    interval: 15s
    input_series:
      - {series: 'lsnproxy_failover_blocked{job="lsnproxy",instance="p1:9432"}', values: "0 1x20"}
      - {series: 'lsnproxy_failover_blocked{job="lsnproxy",instance="p2:9432"}', values: 0x21}
    alert_rule_test:
      - eval_time: 3m
        alertname: LsnproxyFailoverBlocked
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: critical}
            exp_annotations:
              summary: "A leader change is blocked and may need an operator"
              runbook: docs/troubleshooting.md#lsnproxyfailoverblocked

  - name: LsnproxyCannotWrite
    interval: 15s
    input_series:
      - {series: 'lsnproxy_lease_seconds{job="lsnproxy",instance="p1:9432"}', values: "2.5 0x20"}
    alert_rule_test:
      - eval_time: 3m
        alertname: LsnproxyCannotWrite
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: critical, instance: "p1:9432"}
            exp_annotations:
              summary: "Proxy p1:9432 has no write lease and cannot write"
              runbook: docs/troubleshooting.md#lsnproxycannotwrite

  - name: LsnproxyLeaderCannotCommit
    interval: 15s
    input_series:
      - {series: 'lsnproxy_health_problem{job="lsnproxy",instance="p1:9432",reason="cannot_commit"}', values: "0 1x20"}
      - {series: 'lsnproxy_health_problem{job="lsnproxy",instance="p2:9432",reason="cannot_commit"}', values: "0 1x20"}
    alert_rule_test:
      - {eval_time: 30s, alertname: LsnproxyLeaderCannotCommit}
      - {eval_time: 3m, alertname: LsnproxyClientsBlocked}
      - eval_time: 3m
        alertname: LsnproxyLeaderCannotCommit
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: critical}
            exp_annotations:
              summary: "The leader answers but cannot commit, so writes hang or fail"
              runbook: docs/troubleshooting.md#lsnproxyleadercannotcommit

  - name: LsnproxyPoolTimeouts
    interval: 15s
    input_series:
      - {series: 'lsnproxy_pool_timeouts_total{job="lsnproxy",instance="p1:9432",node="n1:5432",database="shop",user="app"}', values: "0x8 4x20"}
    alert_rule_test:
      - eval_time: 3m
        alertname: LsnproxyPoolTimeouts
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: critical, node: "n1:5432", database: shop, user: app}
            exp_annotations:
              summary: "Clients of user app in database shop time out waiting for a connection to n1:5432"
              runbook: docs/troubleshooting.md#lsnproxypooltimeouts

  - name: LsnproxyPoolWaits
    interval: 15s
    input_series:
      - {series: 'lsnproxy_pool_oldest_wait_seconds{job="lsnproxy",instance="p1:9432",node="n1:5432",database="shop",user="app"}', values: "0 2+15x20"}
    alert_rule_test:
      - eval_time: 3m
        alertname: LsnproxyPoolWaits
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: warning, node: "n1:5432", database: shop, user: app}
            exp_annotations:
              summary: "Clients of user app in database shop wait more than 1s for a connection to n1:5432"
              runbook: docs/troubleshooting.md#lsnproxypoolwaits

  - name: LsnproxyServerDown
    interval: 15s
    input_series:
      - {series: 'lsnproxy_node_state{job="lsnproxy",instance="p1:9432",node="n2:5432",role="follower",state="down"}', values: 1x40}
    alert_rule_test:
      - eval_time: 4m
        alertname: LsnproxyServerDown
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: warning, node: "n2:5432"}
            exp_annotations:
              summary: "n2:5432 is down or not accepting connections"
              runbook: docs/troubleshooting.md#lsnproxyserverdown

  - name: LsnproxyServerDiverged
    interval: 15s
    input_series:
      - {series: 'lsnproxy_node_state{job="lsnproxy",instance="p1:9432",node="n2:5432",role="follower",state="diverged"}', values: 1x40}
    alert_rule_test:
      - eval_time: 4m
        alertname: LsnproxyServerDiverged
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: warning, node: "n2:5432"}
            exp_annotations:
              summary: "n2:5432 is out of rotation: it has diverged from the leader, belongs to another cluster, or has an ambiguous address"
              runbook: docs/troubleshooting.md#lsnproxyserverdiverged

  - name: LsnproxyFollowerLagging
    interval: 15s
    input_series:
      - {series: 'lsnproxy_node_lag_seconds{job="lsnproxy",instance="p1:9432",node="n2:5432"}', values: 90x80}
      - {series: 'lsnproxy_node_lag_seconds{job="lsnproxy",instance="p1:9432",node="n3:5432"}', values: 1e9x80}
      - {series: 'lsnproxy_node_state{job="lsnproxy",instance="p1:9432",node="n3:5432",role="follower",state="down"}', values: 1x80}
    alert_rule_test:
      - eval_time: 10m
        alertname: LsnproxyFollowerLagging
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: warning, node: "n2:5432"}
            exp_annotations:
              summary: "Follower n2:5432 has a replication lag of 1m 30s"
              runbook: docs/troubleshooting.md#lsnproxyfollowerlagging

  - name: LsnproxyNoHeir
    interval: 15s
    input_series:
      - {series: 'lsnproxy_failover_foreseen_blocked{job="lsnproxy",instance="p1:9432"}', values: 1x80}
    alert_rule_test:
      - eval_time: 15m
        alertname: LsnproxyNoHeir
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: warning}
            exp_annotations:
              summary: "No follower could be promoted if the leader failed now"
              runbook: docs/troubleshooting.md#lsnproxynoheir

  - name: LsnproxyClusterLinkBlocked
    interval: 15s
    input_series:
      - {series: 'lsnproxy_cluster_link_blocked{job="lsnproxy",instance="p1:9432",peer="p2",protocol="UDP"}', values: 1x80}
    alert_rule_test:
      - eval_time: 5m
        alertname: LsnproxyClusterLinkBlocked
        exp_alerts:
          - exp_labels: {job: lsnproxy, instance: "p1:9432", peer: p2, protocol: UDP, severity: warning}
            exp_annotations:
              summary: "UDP is blocked between p1:9432 and the proxy p2"
              runbook: docs/troubleshooting.md#lsnproxyclusterlinkblocked

  - name: LsnproxyClusterDiskFailed
    interval: 15s
    input_series:
      - {series: 'lsnproxy_cluster_disk_failed{job="lsnproxy",instance="p1:9432"}', values: 1x80}
    alert_rule_test:
      - eval_time: 5m
        alertname: LsnproxyClusterDiskFailed
        exp_alerts:
          - exp_labels: {job: lsnproxy, instance: "p1:9432", severity: warning}
            exp_annotations:
              summary: "p1:9432 does not vote because it cannot write to cluster.data"
              runbook: docs/troubleshooting.md#lsnproxyclusterdiskfailed

  - name: LsnproxyRepeatedFailovers
    interval: 15s
    input_series:
      - {series: 'lsnproxy_failover_limited{job="lsnproxy",instance="p1:9432"}', values: 0x8 1x8 0x8}
    alert_rule_test:
      - {eval_time: 1m, alertname: LsnproxyRepeatedFailovers}
      - eval_time: 3m
        alertname: LsnproxyRepeatedFailovers
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: warning}
            exp_annotations:
              summary: "The leader has failed repeatedly, so the next failover will be delayed"
              runbook: docs/troubleshooting.md#lsnproxyrepeatedfailovers
      - {eval_time: 6m, alertname: LsnproxyRepeatedFailovers}

  - name: LsnproxyVoterMissing
    interval: 15s
    input_series:
      - {series: 'lsnproxy_voters{job="lsnproxy",instance="p1:9432"}', values: 3x80}
      - {series: 'lsnproxy_voters_present{job="lsnproxy",instance="p1:9432"}', values: 2x80}
    alert_rule_test:
      - eval_time: 15m
        alertname: LsnproxyVoterMissing
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: warning}
            exp_annotations:
              summary: "Voting proxies missing from the election: 1"
              runbook: docs/troubleshooting.md#lsnproxyvotermissing

  - name: LsnproxyClientsNearLimit
    interval: 15s
    input_series:
      - {series: 'lsnproxy_clients{job="lsnproxy",instance="p1:9432"}', values: 95x80}
      - {series: 'lsnproxy_max_clients{job="lsnproxy",instance="p1:9432"}', values: 100x80}
    alert_rule_test:
      - eval_time: 10m
        alertname: LsnproxyClientsNearLimit
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: warning, instance: "p1:9432"}
            exp_annotations:
              summary: "p1:9432 has 95 clients, more than 90% of max_clients"
              runbook: docs/troubleshooting.md#lsnproxyclientsnearlimit

  - name: LsnproxyReadsOnLeader
    interval: 15s
    input_series:
      - {series: 'lsnproxy_read_fallbacks_total{job="lsnproxy",instance="p1:9432",to="leader",reason="no usable follower"}', values: 0+1500x200}
      - {series: 'lsnproxy_reads_total{job="lsnproxy",instance="p1:9432",node="n1:5432",role="leader",level="session",reason="no usable follower"}', values: 0+1500x200}
    alert_rule_test:
      - eval_time: 40m
        alertname: LsnproxyReadsOnLeader
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: warning}
            exp_annotations:
              summary: "More than 20% of reads fall back to the leader"
              runbook: docs/troubleshooting.md#lsnproxyreadsonleader

  - name: LsnproxyLostWrites
    interval: 15s
    input_series:
      - {series: 'lsnproxy_lost_writes_total{job="lsnproxy",instance="p1:9432"}', values: "0x8 3x20"}
      - {series: 'lsnproxy_fates_unknown_total{job="lsnproxy",instance="p1:9432"}', values: 0x30}
    alert_rule_test:
      - eval_time: 3m
        alertname: LsnproxyLostWrites
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: warning}
            exp_annotations:
              summary: "Sessions were told that a failover may have lost their writes"
              runbook: docs/troubleshooting.md#lsnproxylostwrites

  - name: LsnproxyCertificateExpires
    interval: 15s
    input_series:
      - {series: 'lsnproxy_certificate_seconds{job="lsnproxy",instance="p1:9432"}', values: 864000x400}
    alert_rule_test:
      - eval_time: 90m
        alertname: LsnproxyCertificateExpires
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: warning, instance: "p1:9432"}
            exp_annotations:
              summary: "The TLS certificate of p1:9432 expires in 10d 0h 0m 0s"
              runbook: docs/troubleshooting.md#lsnproxycertificateexpires

  - name: LsnproxyClientsBlocked
    interval: 15s
    input_series:
      - {series: 'lsnproxy_health_problem{job="lsnproxy",instance="p1:9432",reason="paused"}', values: "0 1x20"}
      - {series: 'lsnproxy_health_problem{job="lsnproxy",instance="p1:9432",reason="no_leader"}', values: "0 1x20"}
      - {series: 'lsnproxy_health_problem{job="lsnproxy",instance="p2:9432",reason="pool_exhausted"}', values: "0x10 1 1 0x10"} # too brief
    alert_rule_test:
      - eval_time: 3m
        alertname: LsnproxyClientsBlocked
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: critical, instance: "p1:9432", reason: paused}
            exp_annotations:
              summary: "Clients of p1:9432 are blocked: paused"
              runbook: docs/troubleshooting.md#lsnproxyclientsblocked

  - name: LsnproxyNotHealthy
    interval: 15s
    input_series:
      - {series: 'lsnproxy_health{job="lsnproxy",instance="p1:9432"}', values: "1x60 2x20 1x80"}
    alert_rule_test:
      - eval_time: 35m
        alertname: LsnproxyNotHealthy
        exp_alerts:
          - exp_labels: {job: lsnproxy, severity: warning, instance: "p1:9432"}
            exp_annotations:
              summary: "p1:9432 has not been healthy for 30 minutes"
              runbook: docs/troubleshooting.md#lsnproxynothealthy
