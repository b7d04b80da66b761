# Three containers of the shop on one machine, on the ports 8001 to 8003; see docs/operate/deploy.md.
name: shop

x-settings: &settings
  PAXOS_PEERS: tcp://node-1:7001,tcp://node-2:7001,tcp://node-3:7001
  PAXOS_SECRET_FILE: /run/secrets/paxos

x-replica: &replica
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  secrets: [paxos]
  restart: unless-stopped # on-failure would leave the replicas down after a reboot
  stop_grace_period: 30s
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - from urllib.request import urlopen; urlopen("http://127.0.0.1:8000/ready", timeout=5)
    interval: 10s
    start_period: 60s

services:
  node-1:
    <<: *replica
    environment:
      <<: *settings
      PAXOS_URL: tcp://node-1:7001
    ports: ["127.0.0.1:8001:8000"]
    volumes: ["data-1:/data"]
  node-2:
    <<: *replica
    environment:
      <<: *settings
      PAXOS_URL: tcp://node-2:7001
    ports: ["127.0.0.1:8002:8000"]
    volumes: ["data-2:/data"]
  node-3:
    <<: *replica
    environment:
      <<: *settings
      PAXOS_URL: tcp://node-3:7001
    ports: ["127.0.0.1:8003:8000"]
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
