# An example Prometheus configuration. Each target is the `metrics` address in the configuration of a server or client.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - cairn-alerts.yaml

scrape_configs:
  # The alerts and the dashboard expect this job name. Add other clusters to this job with different `cluster` labels.
  - job_name: cairn
    static_configs:
      - labels: { cluster: main }
        targets:
          # Metadata servers
          - 192.0.2.1:9001
          - 192.0.2.2:9001
          - 192.0.2.3:9001
          # Chunk servers, for the alerts about disks
          - 192.0.2.1:9101
          - 192.0.2.2:9101
          - 192.0.2.3:9101
          # Clients, for the alert about sessions
          - 192.0.2.11:9201
