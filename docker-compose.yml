# A relay, two gateways and an echo service on one Valkey.
#
#   export RMB_MNEMONIC_A="..." RMB_MNEMONIC_B="..."      two identities: rmb-peer keys new
#   docker compose up --build --detach --wait
#   docker compose run --rm ask                           one message from A to B and back
#
# More with a profile, as in docker compose --profile monitoring up --detach --wait:
#   monitoring   Prometheus, and Grafana with our dashboard on http://127.0.0.1:3000
#   bridge       a NATS server on 127.0.0.1:4222; what its stream DEMO holds of demo.> is shared with gateway B
#
# Gateway A registers first, so on fresh volumes A is twin 1 and B is twin 2. Needs Docker 25 or later.

name: rmb

x-image: &image
  image: rmb-peer
  pull_policy: never  # the service `relay` builds it; parallel builds of one tag can fail
  restart: unless-stopped
  stop_grace_period: 20s
  init: true

# Often until a service is ready, for which it may take its time, and seldom afterwards.
x-health: &health
  start_period: 10m
  start_interval: 2s
  interval: 30s
  timeout: 10s

services:
  valkey:
    image: valkey/valkey:9-alpine
    command: ["valkey-server", "--appendonly", "yes", "--save", ""]
    volumes: ["valkey:/data"]
    restart: unless-stopped
    healthcheck:
      <<: *health
      test: ["CMD", "valkey-cli", "-e", "ping"]  # -e: fails while it reads its data

  # Stores mailboxes and the registry in database 0. In front of it a public relay needs a web server that adds TLS.
  relay:
    <<: *image
    build: .
    command:
      [rmb-relay, --domain, "relay:8080", --listen, "0.0.0.0:8080", --redis, "redis://valkey:6379/0", --log-format, json]
    ports: ["127.0.0.1:8080:8080"]
    depends_on:
      valkey: {condition: service_healthy}
    healthcheck:
      <<: *health
      test: ["CMD", "python", "-c", "from urllib.request import urlopen; urlopen('http://127.0.0.1:8080/healthz', timeout=8)"]

  # Each gateway has a database of its own: the lists of the Redis API have the same names everywhere.
  peer-a:
    <<: *image
    command:
      [rmb-peer, --redis, "redis://valkey:6379/1", --relay, "ws://relay:8080", --http, "0.0.0.0:8080", --log-format, json]
    environment:
      RMB_MNEMONIC: ${RMB_MNEMONIC_A:?make an identity with rmb-peer keys new}
    depends_on:
      relay: {condition: service_healthy}
    healthcheck: &ready
      <<: *health
      test: ["CMD", "python", "-c", "from urllib.request import urlopen; urlopen('http://127.0.0.1:8080/readyz', timeout=8)"]

  peer-b:
    <<: *image
    command:
      [rmb-peer, --redis, "redis://valkey:6379/2", --relay, "ws://relay:8080", --http, "0.0.0.0:8080", --log-format, json]
    environment:
      RMB_MNEMONIC: ${RMB_MNEMONIC_B:?make another identity with rmb-peer keys new}
    depends_on:
      peer-a: {condition: service_healthy}
    healthcheck: *ready

  echo:
    <<: *image
    command: [rmb-peer, serve, echo, --redis, "redis://valkey:6379/2", --, cat]
    depends_on:
      peer-b: {condition: service_healthy}

  # Runs only when asked for: docker compose run --rm ask
  ask:
    <<: *image
    profiles: [ask]
    restart: "no"
    command: [rmb-peer, call, "2", echo, '"hello"', --timeout, "20", --redis, "redis://valkey:6379/1"]
    depends_on:
      peer-a: {condition: service_healthy}
      echo: {condition: service_started}

  # What to share is below, in `configs`.
  bridge:
    <<: *image
    profiles: [bridge]
    command: [rmb-peer, bridge, --config, /etc/rmb/bridge.toml, --log-format, json]
    environment:
      RMB_MNEMONIC: ${RMB_MNEMONIC_A:?make an identity with rmb-peer keys new}
    configs: [{source: bridge, target: /etc/rmb/bridge.toml}]
    depends_on:
      peer-a: {condition: service_healthy}
      nats: {condition: service_started}

  nats:
    image: nats:2.15.1-alpine  # before 2.14.6, a restart can change a stream's creation time
    profiles: [bridge]
    command: [--jetstream, --store_dir, /data]
    ports: ["127.0.0.1:4222:4222"]
    volumes: ["nats:/data"]
    restart: unless-stopped

  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [monitoring]
    configs: [{source: prometheus, target: /etc/prometheus/prometheus.yml}]
    volumes: ["prometheus:/prometheus"]
    restart: unless-stopped

  # Everybody on this machine may look, and nobody may change anything.
  grafana:
    image: grafana/grafana:12.1.0
    profiles: [monitoring]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/rmb/rmb.json
    configs:
      - {source: grafana-source, target: /etc/grafana/provisioning/datasources/rmb.yml}
      - {source: grafana-boards, target: /etc/grafana/provisioning/dashboards/rmb.yml}
    volumes: ["./deploy/grafana/rmb.json:/etc/rmb/rmb.json:ro"]
    ports: ["127.0.0.1:3000:3000"]
    restart: unless-stopped

configs:
  bridge:
    content: |
      relay = "ws://relay:8080"
      redis = "redis://valkey:6379/1"

      [bridge.nats]
      server = "nats://nats:4222"

      [[bridge.publish.subjects]]
      subject = "demo.>"
      stream = "DEMO"
      readers = [2]
  prometheus:
    content: |
      scrape_configs:
        - job_name: rmb
          static_configs:
            - targets: ["relay:8080", "peer-a:8080", "peer-b:8080"]
  grafana-source:
    content: |
      apiVersion: 1
      datasources:
        - {name: Prometheus, type: prometheus, url: "http://prometheus:9090", isDefault: true}
  grafana-boards:
    content: |
      apiVersion: 1
      providers:
        - {name: rmb, type: file, options: {path: /etc/rmb}}

volumes:
  nats:
  prometheus:
  valkey:
