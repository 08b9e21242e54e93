# Build the image (see Dockerfile), run `openssl rand -hex 32 > secret.txt`, and then `docker compose up`.
# The members are separate services only so that each keeps its host name and its volume.
x-member: &member
  image: shop
  init: true
  restart: unless-stopped
  stop_grace_period: 30s  # A member may wait this long to pass its vote on.
  environment:
    JOIN: http://shop:7001
    SECRET_FILE: /run/secrets/shop
  secrets: [shop]
  networks:
    default:
      aliases: [shop]

services:
  a:
    <<: *member
    hostname: a
    volumes: ["a:/data"]
  b:
    <<: *member
    hostname: b
    volumes: ["b:/data"]
  c:
    <<: *member
    hostname: c
    volumes: ["c:/data"]

volumes:
  a:
  b:
  c:

secrets:
  shop:
    file: secret.txt
