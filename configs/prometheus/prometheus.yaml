# Example scrape configuration. Copy the job into your Prometheus configuration, and put alerts.yaml
# in the same directory. List the HTTP address of each proxy as a target. If the proxies have
# http_tls: true, add "scheme: https" to the job.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yaml

scrape_configs:
  - job_name: lsnproxy
    static_configs:
      - targets:
          - 10.0.0.11:9432
          - 10.0.0.12:9432
          - 10.0.0.13:9432
