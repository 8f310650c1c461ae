global:
  scrape_interval: 15s
rule_files: [/etc/prometheus/skep.rules.yml]
scrape_configs:
  - job_name: skep
    http_sd_configs:
      - url: http://169.254.1.53:7946/targets
