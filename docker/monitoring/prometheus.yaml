global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yaml]

scrape_configs:
  - job_name: kbroker
    static_configs:
      - targets: ["kbroker:9404", "kbroker-2:9404", "kbroker-3:9404"]
