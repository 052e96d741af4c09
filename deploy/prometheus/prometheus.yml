# A complete configuration. To extend an existing one, copy `rule_files` and the scrape job.
# Paths are relative to this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules/quorate-*.yml

alerting:
  alertmanagers:
    - static_configs:
        - targets: [127.0.0.1:9093]

scrape_configs:
  - job_name: quorate
    # QuorateKeyspaceCannotCommit relies on this to fire within 30 s, and to stay silent during an election.
    scrape_interval: 5s
    scheme: https
    tls_config:
      ca_file: quorate-certs/ca.crt
      cert_file: quorate-certs/monitor.crt
      key_file: quorate-certs/monitor.key
    file_sd_configs:
      - files: [quorate-targets.yml]
