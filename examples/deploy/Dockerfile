# Image with one replica and the paxos command. Build it from the repository root:
#
#   docker build -t multipaxos:0.7.0 -f examples/deploy/Dockerfile .
FROM python:3.13-slim AS build
COPY pyproject.toml README.md LICENSE /source/
COPY paxos /source/paxos
COPY transports /source/transports
COPY statemachines /source/statemachines
COPY jepsen_like /source/jepsen_like
RUN python -m venv /opt/paxos && /opt/paxos/bin/pip install --no-cache-dir "/source[metrics,secure]"

FROM python:3.13-slim
COPY --from=build /opt/paxos /opt/paxos
COPY examples/deploy/start.sh /usr/local/bin/
ENV PATH=/opt/paxos/bin:$PATH
RUN useradd --system --uid 10001 paxos && install --directory --owner paxos /data /founding
USER 10001
CMD ["start.sh", "/founding/node.tgz"]
