# Scrapes every process of the cluster, discovered through the registry.
#
# For the containers of docker-compose.yml; see compose.yml in this folder. For `make up`, local.yml is the same with
# the addresses of this machine.
global:
  scrape_interval: 5s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: orrery
    # All three nodes are queried, so one may be down. Duplicate targets are merged.
    # `orrery users prometheus-token` writes the token file.
    http_sd_configs:
      - url: "http://registry-1:8500/v1/sd/prometheus?port=admin"
        refresh_interval: 10s
        authorization: {credentials_file: /run/orrery-prometheus/token}
      - url: "http://registry-2:8500/v1/sd/prometheus?port=admin"
        refresh_interval: 10s
        authorization: {credentials_file: /run/orrery-prometheus/token}
      - url: "http://registry-3:8500/v1/sd/prometheus?port=admin"
        refresh_interval: 10s
        authorization: {credentials_file: /run/orrery-prometheus/token}
    relabel_configs:
      - {source_labels: [__meta_orrery_service], target_label: service}
      - {source_labels: [__meta_orrery_node], target_label: node}
