# Three ready members on one machine. In the root of the repository:
#   oarlock replica init cluster a=a b=b c=c
#   chmod 644 cluster/*.toml    # a secret keeps its owner and mode; the directory stays private
#   docker compose -f deploy/compose-replica.yaml up --build --detach
#   docker compose -f deploy/compose-replica.yaml run --rm admin status
# Applications run in the same network, with the secret `client`: see docs/guide/containers.md.
name: oarlock-replica

x-image: &image
  # No `image`: Compose may fail if several services build the same tag at once.
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  read_only: true

x-member: &member
  <<: *image
  command: replica serve --config /run/secrets/member.toml --data-dir /data --monitor http://0.0.0.0:7201
  restart: unless-stopped
  stop_grace_period: 60s
  healthcheck:
    # The image has no curl. Unlike urllib, http.client ignores the proxy that a Docker client may set.
    test:
      - CMD
      - python
      - -c
      - >-
        import http.client, sys; page = http.client.HTTPConnection("127.0.0.1", 7201);
        page.request("GET", "/readyz"); sys.exit(page.getresponse().status != 200)
    interval: 10s
    start_period: 1m

services:
  a:
    <<: *member
    secrets: [{source: a, target: member.toml}]
    volumes: ["data-a:/data"]
  b:
    <<: *member
    secrets: [{source: b, target: member.toml}]
    volumes: ["data-b:/data"]
  c:
    <<: *member
    secrets: [{source: c, target: member.toml}]
    volumes: ["data-c:/data"]
  admin:
    <<: *image
    profiles: [admin]  # so that `up` does not start it
    entrypoint: [oarlock, replica]
    command: status
    environment: {OARLOCK_CLUSTER: /run/secrets/admin.toml}
    secrets: [{source: admin, target: admin.toml}]

secrets:
  a: {file: ../cluster/a.toml}
  b: {file: ../cluster/b.toml}
  c: {file: ../cluster/c.toml}
  admin: {file: ../cluster/admin.toml}
  client: {file: ../cluster/client.toml}

volumes:
  data-a:
  data-b:
  data-c:
