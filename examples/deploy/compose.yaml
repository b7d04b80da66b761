# Three replicas in containers on one machine. Run these commands in this directory:
#
#   docker compose up --build --detach
#   docker compose exec node-1 paxos config put site-7/cam-3/fps 25
#   docker compose exec node-1 paxos status
name: paxos

x-settings: &settings
  PAXOS_PEERS: tcp://node-1:7001,tcp://node-2:7001,tcp://node-3:7001
  # For mutual TLS, mount the bundle from `paxos cert init --shared` in each replica, and set:
  # PAXOS_TLS_CERT: /tls/node-any.pem

x-replica: &replica
  build:
    context: ../..
    dockerfile: examples/deploy/Dockerfile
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

volumes:
  data-1:
  data-2:
  data-3:
