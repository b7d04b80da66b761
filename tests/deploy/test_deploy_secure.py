"""Each deployment file with ``paxos init --secure``: it starts a replica that requires TLS."""

from __future__ import annotations

import json
import re
import shlex
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from paxos import cluster
from paxos.cli.exits import Exit
from paxos.testing.processes import free_base_port
from tests.cli.replicas import END_TIMEOUT_S, READY_TIMEOUT_S, paxos, wait_until
from tests.deploy.test_deploy_scripts import DEPLOY, environment, found, is_ready

pytest.importorskip("cryptography", reason="cryptography is in `secure`, not installed")
pytestmark = [pytest.mark.processes, pytest.mark.slow]


def kubernetes() -> list[str]:
    *_, replicas = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
    return replicas["spec"]["template"]["spec"]["containers"][0]["command"]


def compose() -> list[str]:
    return yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]["node-1"]["command"]


def docker() -> list[str]:
    return json.loads(re.findall(r"(?m)^CMD (.+)", (DEPLOY / "Dockerfile").read_text())[0])


def systemd() -> list[str]:
    (line,) = re.findall(r"(?m)^ExecStart=(.+)", (DEPLOY / "paxos@.service").read_text())
    return shlex.split(line.replace("%i", "1"))


@pytest.mark.parametrize("command_of", [kubernetes, compose, docker, systemd])
def test_replica_of_a_secure_cluster_requires_a_certificate(
    command_of: Callable[[], list[str]], tmp_path: Path
) -> None:
    port, data = free_base_port(2), tmp_path / "data"
    http = f"127.0.0.1:{port + 1}"
    (archive,) = found(tmp_path / "f", "127.0.0.1", port=port, http=http, secure=True)
    data.mkdir()
    if command_of is systemd:
        subprocess.run(["tar", "xzf", archive, "-C", data], check=True)
    command = command_of()
    for there, here in {
        r"^start\.sh": DEPLOY / "start.sh",
        "^/founding/.*": archive,
        "^/opt/paxos/bin/": "",
        "^/var/lib/paxos": data,
        r"0\.0\.0\.0:7001": f"127.0.0.1:{port}",
    }.items():
        command = [re.sub(there, str(here), word) for word in command]
    env = environment(tmp_path / "bin", PAXOS_DATA=str(data))
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True) as replica:
        try:
            assert json.loads(replica.stdout.readline())["listen"] == f"tls://127.0.0.1:{port}"
            wait_until(lambda: is_ready(http), "the probe succeeds", READY_TIMEOUT_S)
            put = ("config", "put", "key", "1")
            assert paxos(*put, "--config", str(tmp_path / "f" / "cluster.toml")).exit_code == 0
            plain = paxos(*put, "--endpoints", f"tcp://127.0.0.1:{port}", "--timeout", "1")
            assert plain.exit_code == Exit.UNREACHABLE
        finally:
            replica.send_signal(signal.SIGTERM)
            replica.wait(END_TIMEOUT_S)


def test_compose_packs_a_certificate_for_each_replica_and_keeps_the_clients(tmp_path: Path) -> None:
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    script = services["found"]["command"][-1].replace("$$", "$")
    script = script.replace("paxos init", "paxos init --secure")
    script = script.replace("/founding", str(tmp_path / "founding"))
    subprocess.run(["sh", "-c", script], env=environment(tmp_path / "bin"), check=True)
    for node in (1, 2, 3):
        archive = f"{tmp_path}{services[f'node-{node}']['command'][1]}"
        packed = subprocess.check_output(["tar", "tzf", archive], text=True).split()
        assert f"tls/node-{node}.pem" in packed
        assert "tls/authority.key" not in packed
    file = cluster.load(f"{tmp_path}{services['client']['environment']['PAXOS_CONFIG']}")
    assert file.urls[1] == "tls://node-1:7001"
    assert (file.path.parent / file.tls.certificate).is_file()
