# A demonstration: a relay, the sites peer-a and peer-b, and an echo service, on one Valkey. Needs Docker 25 or later.
#
#   docker compose up --build --wait
#   docker compose run --rm ask                           one message from peer-a to peer-b and back
#
# More with a profile, as in docker compose --profile monitoring up --wait:
#   monitoring   Prometheus, and Grafana with our dashboard on http://127.0.0.1:3000; it omits the list of sites
#   bridge       a NATS server on 127.0.0.1:4222; what its stream DEMO holds of demo.> is shared with peer-b
#
# Each site creates its identity at its first start, unless RMB_MNEMONIC_A or RMB_MNEMONIC_B holds one, and keeps it in
# its volume. For production, see examples/compose.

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
    image: valkey/valkey:9.1-alpine
    command: ["valkey-server", "--appendonly", "yes", "--save", ""]
    volumes: ["valkey:/data"]
    restart: unless-stopped
    healthcheck:
      <<: *health
      test: ["CMD", "valkey-cli", "-e", "ping"]  # -e: fails while it reads its data

  # Stores mailboxes and the network's directory in database 0. It admits whoever reaches it, so keep it on 127.0.0.1.
  relay:
    <<: *image
    build: .
    command:
      [rmb-relay, --network, demo, --admission, open, --tls, "off", --domain, "relay:8080", --listen, "0.0.0.0:8080",
       --redis, "redis://valkey:6379/0", --log-format, json]
    ports: ["127.0.0.1:8080:8080"]
    depends_on:
      valkey: {condition: service_healthy}
    healthcheck:
      <<: *health
      test: [CMD, probe, "8080", /healthz]

  # Does the operator's part once: writes an invitation for each site, and exits. In a volume from before the network,
  # the sites exist as twins 1 and 2, so they get their names, and an invitation with only the network's address.
  invite:
    <<: *image
    restart: "no"
    command:
      - sh
      - -ec
      - |
        umask 077
        relay() { rmb-relay "$$@" --redis redis://valkey:6379/0; }
        invite() {
          [ ! -s $$1 ] || return 0
          relay rename $$2 $$1 2>/dev/null || true
          relay invite --for $$1 --once --expires never --relay ws://relay:8080 > $$1.part ||
            relay invite --address --relay ws://relay:8080 > $$1.part
          mv $$1.part $$1
        }
        invite peer-a 1
        invite peer-b 2
    volumes: ["invitations:/data"]
    depends_on:
      relay: {condition: service_healthy}

  # Each gateway has a database of its own: the lists of the Redis API have the same names everywhere.
  peer-a:
    <<: *image
    command: [rmb-peer, --redis, "redis://valkey:6379/1", --http, "0.0.0.0:8080", --log-format, json, --files, /files]
    environment:
      RMB_CONFIG: /data
      RMB_INVITATION_FILE: /invitations/peer-a
      RMB_MNEMONIC: ${RMB_MNEMONIC_A:-}
    volumes: ["peer-a:/data", "files-a:/files", "invitations:/invitations:ro"]
    depends_on: &invited
      invite: {condition: service_completed_successfully}
    healthcheck: &ready
      <<: *health
      test: [CMD, probe, "8080", /readyz]

  peer-b:
    <<: *image
    command: [rmb-peer, --redis, "redis://valkey:6379/2", --http, "0.0.0.0:8080", --log-format, json, --files, /files]
    environment:
      RMB_CONFIG: /data
      RMB_INVITATION_FILE: /invitations/peer-b
      RMB_MNEMONIC: ${RMB_MNEMONIC_B:-}
    volumes: ["peer-b:/data", "files-b:/files", "invitations:/invitations:ro"]
    depends_on: *invited
    healthcheck: *ready

  echo:
    <<: *image
    command: [rmb-peer, serve, echo, --redis, "redis://valkey:6379/2", --, cat]
    volumes: ["files-b:/files"]
    depends_on:
      peer-b: {condition: service_healthy}

  # Runs only when asked for: docker compose run --rm ask
  ask:
    <<: *image
    profiles: [ask]
    restart: "no"
    command: [rmb-peer, call, peer-b, echo, '"hello"', --timeout, "20", --redis, "redis://valkey:6379/1"]
    volumes: ["files-a:/files"]
    depends_on:
      peer-a: {condition: service_healthy}
      echo: {condition: service_started}

  # What to share is below, in `configs`.
  bridge:
    <<: *image
    profiles: [bridge]
    command: [rmb-peer, bridge, --config, /etc/rmb/bridge.toml, --log-format, json]
    volumes: ["peer-a:/site:ro"]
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
      mnemonic-file = "/site/me.mnemonic"
      relay = "ws://relay:8080"
      redis = "redis://valkey:6379/1"

      [bridge.nats]
      server = "nats://nats:4222"

      [[bridge.publish.subjects]]
      subject = "demo.>"
      stream = "DEMO"
      readers = ["peer-b"]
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
  files-a:
  files-b:
  invitations:
  nats:
  peer-a:
  peer-b:
  prometheus:
  valkey:
