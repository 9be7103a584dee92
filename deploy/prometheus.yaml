global:
  # Below a minute: a node measures durations only if it was scraped in the last minute.
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yaml]

scrape_configs:
  - job_name: ringcast
    # One target per replica. A static target would reach a different replica each time.
    dns_sd_configs:
      - {names: [shop, gateway], type: A, port: 7480, refresh_interval: 10s}
