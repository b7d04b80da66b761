"""Running nodes with overrides: what they use, report, store and pass on."""

from __future__ import annotations

import json

import pytest
from structlog.testing import capture_logs

import paxos
from paxos.archive.uploader import _header_settings
from paxos.cluster.tuning import read_tuning
from paxos.testing.processes import free_base_port
from tests.cli.replicas import paxos as run_command

PROXY = "http://ann:hunter2@127.0.0.1:3128"


def test_doctor_shows_values_and_sources_and_the_file_keeps_its_own(tmp_path, monkeypatch):
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    monkeypatch.setenv("PAXOS_RESEND_INTERVAL_S", "300ms")
    with paxos.blocking.open_node(data=tmp_path, url=url, settings={"clients_max": 50}) as node:
        node.client.config.put("kept", 1)
    text = (tmp_path / "cluster.toml").read_text()
    assert "\nclients_max = 1000\n" in text
    assert "\nresend_interval_s = 0.2\n" in text
    (tmp_path / "cluster.toml").write_text(text.replace("routes_max = 8", "routes_max = 9"))
    monkeypatch.setenv("PAXOS_SYNC", "1")
    monkeypatch.setenv("PAXOS_ELECTION_TIMEOUT", "2")
    with capture_logs() as events, paxos.blocking.open_node(data=tmp_path, url=url) as node:
        assert node.client.config.get("kept").value == 1
        monkeypatch.setenv("PAXOS_PEERS", url)
        result = run_command("doctor")
        settings = json.loads(run_command("doctor", "--json").stdout)["settings"]["1"]
    output = " ".join(result.output.split())
    assert result.exit_code == 1
    assert "resend_interval_s = 0.3 (PAXOS_RESEND_INTERVAL_S)" in output
    assert "routes_max = 9 (cluster.toml)" in output
    assert "it ignores PAXOS_SYNC" in output
    assert "rename it to PAXOS_ELECTION_TIMEOUT_S" in output
    assert settings["clients_max"] == {"value": 1000, "source": "default"}
    logged = {(each["code"], each["variable"]) for each in events if "variable" in each}
    assert logged == {
        ("variable_ignored", "PAXOS_SYNC"),
        ("unknown_variable", "PAXOS_ELECTION_TIMEOUT"),
    }


def test_doctor_shows_what_a_stopped_node_would_use(tmp_path, monkeypatch):
    monkeypatch.setenv("PAXOS_DATA", str(tmp_path))
    monkeypatch.setenv("PAXOS_URL", f"tcp://127.0.0.1:{free_base_port(1)}")
    monkeypatch.setenv("PAXOS_CLIENTS_MAX", "50")
    output = " ".join(run_command("doctor", "--timeout", "0.2").output.split())
    assert "clients_max = 50 (PAXOS_CLIENTS_MAX)" in output


async def test_node_of_a_cluster_file_uses_arguments_and_variables(monkeypatch):
    monkeypatch.setenv("PAXOS_COMMAND_BYTES_MAX", "1KiB")
    cluster = paxos.memory_cluster(1)
    async with paxos.open_node(cluster, 1, builtins=True, settings={"reads_max": 5}) as node:
        assert node.status()["policy"]["settings"]["reads_max"]["source"] == "argument"
        with pytest.raises(paxos.PayloadTooLarge):
            await node.client.submit("config", bytes(2000))


async def test_edge_reads_only_the_variables_of_serving(tmp_path, monkeypatch):
    port = free_base_port(2)
    url, listen = (f"tcp://127.0.0.1:{port + each}" for each in range(2))
    async with paxos.open_node(data=tmp_path / "a", url=url):
        monkeypatch.setenv("PAXOS_HTTP_VALUES", "hide")
        monkeypatch.setenv("PAXOS_READS_MAX", "5")
        async with paxos.open_edge([url], tmp_path / "e", scope=["s/"], listen=listen) as edge:
            settings = edge.status()["policy"]["settings"]
    assert settings["http_values"] == {"value": "hide", "source": "PAXOS_HTTP_VALUES"}
    assert "reads_max" not in settings


def test_archive_gets_neither_overrides_nor_the_proxy_that_they_hide(tmp_path):
    paxos.cluster.bootstrap_cluster(tmp_path, replicas=1, machines={"m": "a:B"})
    path = tmp_path / "cluster.toml"
    path.write_text(f'{path.read_text()}connect_proxy = "{PROXY}"\n')
    file = paxos.cluster.load(path)
    tuned = read_tuning({"election_timeout_s": 2, "connect_proxy": ""}).apply(file)
    assert _header_settings(tuned) == _header_settings(file)
    assert "hunter2" not in _header_settings(tuned)
