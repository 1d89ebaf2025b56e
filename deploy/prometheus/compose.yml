# Prometheus for the cluster of docker-compose.yml, on http://127.0.0.1:9090:
#
#   docker compose -f docker-compose.yml -f deploy/prometheus/compose.yml up -d
services:
  prometheus:
    image: ${ORRERY_PROMETHEUS_IMAGE:-prom/prometheus}
    restart: unless-stopped
    volumes:
      # Relative to docker-compose.yml, the first of the two files.
      - ./deploy/prometheus/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./deploy/prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus-token:/run/orrery-prometheus:ro
    ports:
      - "127.0.0.1:${ORRERY_PROMETHEUS_PORT:-9090}:9090"
    depends_on: [registry-1, registry-2, registry-3]

  # The same as prometheus-token in docker-compose.yml, which runs only in the profile `watch`.
  discovery-token:
    image: ${ORRERY_IMAGE:-orrery:local}
    restart: on-failure
    command: ["users", "prometheus-token", "/run/orrery-prometheus/token", "--kv-peers", "kv-1:2380,kv-2:2380,kv-3:2380"]
    healthcheck: {disable: true}
    environment:
      ORRERY_MEMBERSHIP__KEYS_FILE: "/run/orrery/membership.keys"
    volumes: ["prometheus-token:/run/orrery-prometheus", "secrets:/run/orrery:ro"]
    depends_on: [kv-1, kv-2, kv-3]
