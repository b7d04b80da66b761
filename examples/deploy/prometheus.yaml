# Prometheus configuration for one cluster: one job for all its replicas, plus the alert rules.
scrape_configs:
  - job_name: paxos
    static_configs:
      - targets: ["a.example:9101", "b.example:9101", "c.example:9101"]
rule_files: [alerts.yaml]
