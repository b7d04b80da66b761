"""``paxos gateway``: its ready line, signals, and the errors that stop it from starting."""

from __future__ import annotations

import json
import signal
import socket
import subprocess
import sys

import pytest
import trio
from structlog.testing import capture_logs

from paxos.cli.cluster import gateway
from tests.cli.replicas import END_TIMEOUT_S, paxos, replicas
from tests.gateway.gateways import Gateway


@pytest.mark.slow
def test_gateway_starts_before_its_cluster_serves_it_and_exits_on_sigterm(tmp_path):
    with replicas(tmp_path / "cluster") as cluster:
        command = [sys.executable, "-m", "paxos.cli", "gateway", "--config", str(cluster.config)]
        command += ["--listen", "127.0.0.1:0", "--log-format", "json", "--timeout", "60"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            try:
                ready = json.loads(process.stdout.readline())
                assert ready["event"] == "ready"
                cluster.start(*cluster.nodes)
                trio.run(lambda: Gateway(ready["listen"]).call("Put", key=b"a", value=b"1"))
                assert cluster("config", "get", "a").stdout == "1\n"
                process.send_signal(signal.SIGTERM)
                output, log = process.communicate(timeout=END_TIMEOUT_S)
            finally:
                process.kill()
    assert (process.returncode, output) == (0, b"")
    assert "stopping" in [json.loads(line)["event"] for line in log.splitlines()]


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ([], "no cluster specified"),
        (["--listen", "2379"], "is not HOST:PORT"),
        (["--listen", "http://a:1"], "is not HOST:PORT"),
        (["--advertise", "a:1"], "http://host"),
    ],
)
def test_invalid_gateway_usage_suggests_a_fix(arguments, text):
    result = paxos("gateway", *arguments)
    assert result.exit_code == 2
    assert text in result.stderr


def test_port_in_use_is_a_usage_error():
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listen = f"127.0.0.1:{taken.getsockname()[1]}"
        result = paxos("gateway", "--endpoints", "memory://absent:1", "--listen", listen)
    assert result.exit_code == 2
    assert f"http://{listen}" in result.stderr


@pytest.mark.parametrize("module", ["h2", "google.protobuf"])
def test_missing_extra_suggests_the_install_command(module, monkeypatch):
    monkeypatch.setitem(sys.modules, module, None)
    result = paxos("gateway")
    assert result.exit_code == 2
    assert "pip install 'multipaxos[etcd]'" in result.stderr


@pytest.mark.parametrize(
    ("url", "warns"),
    [
        *(("http://0.0.0.0:1", True), ("https://0.0.0.0:1", False), ("http://[::1]:1", False)),
        *(("ws://0.0.0.0:7101", True), ("tcp://127.0.0.1:7101", False)),
    ],
)
def test_non_loopback_plaintext_port_is_logged(url, warns):
    with capture_logs() as logs:
        gateway.warn_if_exposed(url, "read", "listen on loopback")
    assert any("NOT ENCRYPTED" in line["event"] for line in logs) == warns
