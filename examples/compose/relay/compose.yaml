# The relay of a private network, with its own TLS key and an embedded Redis. Sites must reach port 8443.
#
#   printf 'RMB_NETWORK=acme\nRMB_HOST=203.0.113.7\n' > .env
#   docker compose up --build --wait
#   docker compose exec relay rmb-relay invite --for porto

name: rmb-relay

services:
  relay:
    build: ../../..
    command:
      - rmb-relay
      - --network=${RMB_NETWORK:?put the network's name into .env}
      - --domain=${RMB_HOST:?put this machine's public name or address into .env}:8443
      - --listen=0.0.0.0:8443
      - --admin-listen=127.0.0.1:9090
    environment:
      RMB_RELAY_REDIS: ${RELAY_REDIS:-}  # your own Redis; if empty, an embedded one
    ports: ["8443:8443"]
    volumes: ["data:/data"]  # the network's key, its directory and the mailboxes
    healthcheck:
      test: [CMD, probe, "9090", /readyz]
      start_period: 10m
      start_interval: 2s
      interval: 30s
    restart: unless-stopped
    stop_grace_period: 60s
    init: true
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    logging: {driver: local}  # rotated

volumes:
  data:
