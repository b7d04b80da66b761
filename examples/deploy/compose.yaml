# Three replicas in containers on one machine. Run these commands in this directory:
#
#   docker compose up --build --detach
#   docker compose run --rm client config put site-7/cam-3/fps 25
#   docker compose run --rm client status
name: paxos

x-replica: &replica
  image: multipaxos
  restart: unless-stopped # on-failure would leave the replicas down after a reboot
  stop_grace_period: 10s
  depends_on:
    found:
      condition: service_completed_successfully
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - from urllib.request import urlopen; urlopen("http://127.0.0.1:9101/readyz", timeout=5)
    interval: 10s
    start_period: 60s

services:
  # Bootstraps the cluster on the first run.
  found:
    image: multipaxos
    build:
      context: ../..
      dockerfile: examples/deploy/Dockerfile
    command:
      - sh
      - -c
      - |
        set -e
        test ! -e /founding/cluster || exit 0
        rm -rf /founding/new
        paxos init /founding/new --host node-1 --host node-2 --host node-3 --http 0.0.0.0:9101
        cd /founding/new
        for machine in machine-*; do
            (cd $$machine && tar czf ../$$machine.tgz *)
            rm -r $$machine
        done
        mv /founding/new /founding/cluster
    volumes: ["founding:/founding"]

  node-1:
    <<: *replica
    command: [start.sh, /founding/cluster/machine-1.tgz]
    volumes: ["founding:/founding", "data-1:/data"]
  node-2:
    <<: *replica
    command: [start.sh, /founding/cluster/machine-2.tgz]
    volumes: ["founding:/founding", "data-2:/data"]
  node-3:
    <<: *replica
    command: [start.sh, /founding/cluster/machine-3.tgz]
    volumes: ["founding:/founding", "data-3:/data"]

  # The paxos command, for `docker compose run`. `docker compose up` does not start this service.
  client:
    image: multipaxos
    profiles: [client]
    entrypoint: [paxos]
    environment: {PAXOS_CONFIG: /founding/cluster/cluster.toml}
    volumes: ["founding:/founding:ro"]

volumes:
  founding:
  data-1:
  data-2:
  data-3:
