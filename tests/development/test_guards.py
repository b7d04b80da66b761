"""Development mode stays out of production, and an outside fault costs it no data."""

import errno
import socket
import subprocess
import traceback
from dataclasses import replace
from pathlib import Path

import pytest
import trio

import paxos
import transports
from paxos.connect import target_from_environment
from paxos.core.config import Member, Part
from paxos.core.errors import MachineIncompatible
from paxos.development import directory
from paxos.formation import probes
from paxos.formation.messages import Probe
from paxos.support import development_defaults
from tests.cli.replicas import paxos as run_command
from tests.development.shop_source import EDITS


@pytest.mark.parametrize(
    ("options", "variable"),
    [
        ({"peers": "memory://other"}, "PAXOS_PEERS"),
        ({"archive": "archive"}, "PAXOS_ARCHIVE"),
        ({"restore": "latest"}, "PAXOS_RESTORE"),
        ({"cluster": "ab" * 16}, "PAXOS_CLUSTER"),
    ],
)
def test_production_setting_is_refused_before_anything_is_written(project, options, variable):
    if "archive" in options:
        options = {"archive": project.directory / "archive"}
    if "peers" in options:
        options = {"peers": project.url.replace("tcp", "ws")[:-1]}
    with pytest.raises(paxos.ConfigurationInvalid, match=f"development mode.*{variable}"):
        project.orders(**options)
    assert not project.data.exists()


def test_production_directory_is_refused_and_unchanged(project):
    project.seed(dev=False)
    before = project.files()
    with pytest.raises(
        paxos.ConfigurationInvalid, match=r"not from development mode.*cluster.toml"
    ):
        project.orders()
    assert project.files() == before


def test_development_directory_is_refused_without_the_mode(project):
    project.seed()
    before = project.files()
    with pytest.raises(paxos.ConfigurationInvalid, match="created in development mode"):
        project.orders(dev=False)
    assert project.files() == before


def test_directory_with_only_locks_and_dot_files_is_new(project):
    project.data.mkdir()
    for name in ("workers.lock", "lock", ".gitignore"):
        (project.data / name).touch()
    assert project.orders() == []


def test_node_that_lists_it_as_a_peer_is_told_why_it_cannot_join(project):
    with project.run():
        answer = trio.run(probes.probe, project.url, transports.transport_for, Probe())
    assert "development mode" in answer


def test_membership_change_is_refused(project):
    with project.run() as (_, _, node):
        latest = node._node.metrics().runtime.latest_configuration.configuration
        members = (*latest.members, Member(2, 7, Part.LEARNER, "memory://other"))
        with pytest.raises(paxos.PaxosError, match="development mode"):
            node.client.reconfigure(replace(latest, version=2, members=members, next_node=3))
        assert node.is_running


def test_busy_port_moves_nothing_aside(project):
    project.seed()
    before = project.files()
    with (
        socket.create_server(("127.0.0.1", int(project.url.rpartition(":")[2]))),
        pytest.raises(paxos.TransportError),
    ):
        project.orders(*EDITS["rename"])
    assert project.files() == before


@pytest.mark.parametrize("target", [(Path, "read_bytes"), (directory, "write_atomically")])
def test_io_error_moves_nothing_aside(project, monkeypatch, target):
    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    project.seed()
    with monkeypatch.context() as patch:
        patch.setattr(*target, fail)
        with pytest.raises(paxos.StorageError, match="Input/output error"):
            project.orders()
    assert len(project.orders()) == 1


def test_corrupt_state_is_moved_aside(project, caplog):
    project.seed()
    path = project.data / "state.snapshot"
    path.write_bytes(data := path.read_bytes()[:-9])
    assert project.orders() == []
    assert "cannot be read" in caplog.text
    assert (project.data / "aside-1/state.snapshot").read_bytes() == data


def test_directory_that_is_moved_stops_the_node(project):
    with (
        pytest.raises(paxos.StorageError, match="moved or deleted"),
        project.run() as (code, shop, _),
    ):
        project.data.rename(project.directory / "elsewhere")
        shop.submit(code.Restock("lamp", 1))


@pytest.mark.parametrize(
    ("name", "pairs", "kind"),
    [
        ("shop", EDITS["price"], MachineIncompatible),
        ("shop", EDITS["rename"], MachineIncompatible),
        ("store", (), paxos.ConfigurationInvalid),
    ],
)
def test_refusal_outside_the_mode_is_short_and_names_it(project, name, pairs, kind):
    project.seed(dev=False)
    machines = {name: project.load(*pairs).machine}

    async def start():
        with pytest.raises(kind) as raised:
            async with paxos.open_node(data=project.data, url=project.url, machines=machines):
                pass
        return raised.value

    error = trio.run(start)
    assert "PAXOS_DEV=1" in str(error)
    assert "new data directory" in str(error)
    text = "".join(traceback.format_exception(error))
    assert text.count('  File "') <= 2, text


def test_refusal_of_a_node_with_peers_does_not_name_the_mode(project):
    project.seed(dev=False)
    with pytest.raises(MachineIncompatible) as raised:
        project.orders(*EDITS["price"], dev=False, peers=f"unix://{project.directory}/peer")
    assert "PAXOS_DEV" not in str(raised.value)


@pytest.fixture
def defaults(project, monkeypatch):
    monkeypatch.chdir(project.directory)
    monkeypatch.setattr(development_defaults, "URL", project.url)
    return {"data": None, "url": None}


def test_mode_needs_no_other_setting_and_git_ignores_its_data(project, defaults, monkeypatch):
    with project.run(**defaults, builtins=True):
        with pytest.raises(paxos.ConfigurationInvalid, match="no cluster specified"):
            paxos.blocking.open_client()
        monkeypatch.setenv("PAXOS_DEV", "1")
        with paxos.blocking.open_client() as client:
            client.config.put("fps", 25)
        assert run_command("config", "get", "fps").stdout == "25\n"
    assert Path("dev-data/state.snapshot").exists()
    subprocess.run(["git", "init", "--quiet"], check=True)
    assert subprocess.check_output(["git", "status", "--porcelain", "dev-data"]) == b""


@pytest.mark.parametrize("variable", ["PAXOS_PEERS", "PAXOS_CONFIG"])
def test_defaults_are_refused_beside_another_cluster(project, defaults, monkeypatch, variable):
    monkeypatch.setenv(variable, f"unix://{project.directory}/peer")
    with pytest.raises(paxos.ConfigurationInvalid, match=f"development mode.*{variable}"):
        project.orders(**defaults)
    assert not Path("dev-data").exists()


@pytest.mark.parametrize(("peers", "is_reported"), [("", False), ("tcp://127.0.0.1:2", True)])
def test_client_reports_peers_beside_the_development_node(peers, is_reported, monkeypatch, caplog):
    for name, value in {"DEV": "1", "URL": "tcp://127.0.0.1:1", "PEERS": peers}.items():
        monkeypatch.setenv(f"PAXOS_{name}", value)
    target_from_environment("")
    assert ("may be production" in caplog.text) == is_reported
