# Three replicas in containers on one machine. Run these commands in this directory:
#
#   mkdir -m 700 private && (umask 022; openssl rand -hex 32 >private/paxos.secret)
#   docker compose up --build --detach
#   docker compose exec node-1 paxos bootstrap    # only at the first start
#   docker compose exec node-1 paxos config put site-7/cam-3/fps 25
#   docker compose exec node-1 paxos status
name: paxos

x-settings: &settings
  PAXOS_PEERS: tcp://node-1:7001,tcp://node-2:7001,tcp://node-3:7001
  PAXOS_SECRET_FILE: /run/secrets/paxos
  # To use certificates instead, mount the bundle from `paxos cert init --shared`, and set:
  # PAXOS_TLS_CERT: /tls/node-any.pem

x-replica: &replica
  build:
    context: ../..
    dockerfile: examples/deploy/Dockerfile
  secrets: [paxos]
  restart: unless-stopped # on-failure would leave the replicas down after a reboot
  stop_grace_period: 10s
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - from urllib.request import urlopen; urlopen("http://127.0.0.1:9101/readyz", timeout=5)
    interval: 10s
    start_period: 60s

services:
  node-1:
    <<: *replica
    environment:
      <<: *settings
      PAXOS_URL: tcp://node-1:7001
    volumes: ["data-1:/data"]
  node-2:
    <<: *replica
    environment:
      <<: *settings
      PAXOS_URL: tcp://node-2:7001
    volumes: ["data-2:/data"]
  node-3:
    <<: *replica
    environment:
      <<: *settings
      PAXOS_URL: tcp://node-3:7001
    volumes: ["data-3:/data"]

secrets:
  paxos:
    # Docker mounts this file with its own mode, so it must be readable for the image's user.
    # Its directory, with mode 700, keeps the other users of this machine out.
    file: ./private/paxos.secret

volumes:
  data-1:
  data-2:
  data-3:
