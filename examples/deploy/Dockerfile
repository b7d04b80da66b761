# Image with one replica and the paxos command. Build it from the repository root:
#
#   docker build -t multipaxos:2.0.0 -f examples/deploy/Dockerfile .
#
# The image has no secret, and its replica refuses to listen without one. Mount the secret's file,
# and name it in PAXOS_SECRET_FILE, as compose.yaml and kubernetes.yaml do.
FROM python:3.15-slim AS build
COPY pyproject.toml README.md LICENSE /source/
COPY paxos /source/paxos
COPY transports /source/transports
COPY statemachines /source/statemachines
COPY jepsen_like /source/jepsen_like
RUN python -m venv /opt/paxos && /opt/paxos/bin/pip install --no-cache-dir "/source[metrics,s3]"

FROM python:3.15-slim
COPY --from=build /opt/paxos /opt/paxos
ENV PATH=/opt/paxos/bin:$PATH
ENV PAXOS_DATA=/data PAXOS_LISTEN=tcp://[::]:7001 PAXOS_HTTP=[::]:9101
RUN useradd --system --uid 10001 paxos && install --directory --owner paxos /data
USER 10001
CMD ["paxos", "serve", "--log-format", "json"]
