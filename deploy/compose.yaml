# Three members on one machine, for development: docker compose -f deploy/compose.yaml up --build
# They are reachable only on loopback, at 127.0.0.1:2379, 22379 and 32379.
name: oarlock

x-member: &member
  # No `image`: Compose may fail if several services build the same tag at once.
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: unless-stopped
  stop_grace_period: 60s
  environment:
    OARLOCK_DATA_DIR: /data
    OARLOCK_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    OARLOCK_LISTEN_PEER_URLS: http://0.0.0.0:2380
    # A member cannot tell that its port is only published on loopback, where DNS rebinding would reach it.
    OARLOCK_HOST_WHITELIST: 127.0.0.1,localhost,a,b,c
    OARLOCK_INITIAL_CLUSTER: a=http://a:2380,b=http://b:2380,c=http://c:2380

services:
  a:
    <<: *member
    command: serve --name a --advertise-client-urls http://a:2379
    volumes: ["data-a:/data"]
    ports: ["127.0.0.1:2379:2379"]
  b:
    <<: *member
    command: serve --name b --advertise-client-urls http://b:2379
    volumes: ["data-b:/data"]
    ports: ["127.0.0.1:22379:2379"]
  c:
    <<: *member
    command: serve --name c --advertise-client-urls http://c:2379
    volumes: ["data-c:/data"]
    ports: ["127.0.0.1:32379:2379"]

volumes:
  data-a:
  data-b:
  data-c:
