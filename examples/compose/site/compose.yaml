# A site that joins a network at its first start, with an embedded Redis. It needs no open port.
#
#   echo RMB_INVITATION=rmbjoin... > .env
#   docker compose up --build --wait
#   docker compose exec gateway rmb-peer status
#
# Then give the service `app` its login, and start it:
#
#   url=$(docker compose exec -T gateway rmb-peer app add shop --listen 0.0.0.0:6380) &&
#     printf 'COMPOSE_PROFILES=app\nAPP_REDIS=%s\n' "${url%@*}@gateway:6380" >> .env
#   docker compose up --build --wait

name: rmb-site

x-container: &container
  restart: unless-stopped
  stop_grace_period: 60s
  init: true
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  logging: {driver: local}  # rotated

x-site: &site
  <<: *container
  build: ../../..
  volumes:
    - data:/data  # the site's identity, settings and queues, and the socket of its Redis
    - files:/files  # the files of messages
    - /var/tmp  # the bytes of paused connections

services:
  gateway:
    <<: *site
    command: [rmb-peer, --http=127.0.0.1:9090, --files=/files]
    environment:
      RMB_INVITATION: ${RMB_INVITATION:?put the invitation from the relay's operator into .env}
      RMB_REDIS: ${SITE_REDIS:-}  # your own Redis; if empty, an embedded one
    healthcheck:
      test: [CMD, probe, "9090", /readyz]
      start_period: 10m
      start_interval: 2s
      interval: 30s

  # It shares the gateway's user and volume, with the site's identity. For your own service, see `app` below.
  echo:
    <<: *site
    command: [rmb-peer, serve, echo, --, cat]
    environment:
      RMB_REDIS: ${SITE_REDIS:-}
    depends_on:
      gateway: {condition: service_healthy}

  # Replace it by your own service, with any image and user. It cannot read the site's identity.
  app:
    <<: *container
    profiles: [app]
    build: app
    user: "1000:1000"
    group_add: ["10001"]  # the group of /files
    volumes: ["files:/files"]
    environment:
      RMB_REDIS: ${APP_REDIS:-}
    depends_on:  # so it also stops before the gateway
      gateway: {condition: service_healthy}

volumes:
  data:
  files:
