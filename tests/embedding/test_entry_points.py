"""The entry points take the same state machines and variables, and ``builtins`` loses no data."""

from __future__ import annotations

import gc
import socket
import threading
import weakref
from functools import partial

import pytest

import paxos
from paxos import typed
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.formation.settings import read_settings
from paxos.service import StartOptions
from paxos.testing.processes import free_base_port
from statemachines.edge_config.machine import EdgeConfigLimits
from tests.formation import audit

MACHINES = {"audit": audit.machine}


@pytest.fixture
def url():
    return f"tcp://127.0.0.1:{free_base_port(1)}"


@pytest.fixture
def open_node(tmp_path, url):
    return partial(paxos.blocking.open_node, data=tmp_path, url=url, machines=MACHINES)


def note(client, machine="audit"):
    return typed.BlockingClient(client, machine).submit(audit.Note("line"))


@pytest.mark.slow
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_builtins_can_be_added_but_not_removed(open_node, tmp_path, url, has_snapshot):
    with open_node() as node:
        assert note(node.client) == 1
        with pytest.raises(paxos.CommandFailed, match="builtins=True") as caught:
            node.client.config.put("refused", 1)
        assert not caught.value.applied
        with pytest.raises(paxos.CommandFailed, match="builtins=True"), node.client.lock("a"):
            pass
    with open_node(builtins=True) as node, node.client.lock("a"):
        node.client.config.put("kept", 1)
        if has_snapshot:
            node.client.take_snapshot(url)
    with pytest.raises(paxos.ConfigurationInvalid, match="'config'"), open_node():
        pass
    with open_node(builtins=True) as node:
        assert node.client.config.get("kept").value == 1
        assert node.client.config.get("refused").value is None
        assert note(node.client) == 2
    # `paxos restore` and `paxos recover` create the state machines from this table.
    assert paxos.cluster.load(tmp_path / "cluster.toml").machines == {
        "audit": "",
        **DEFAULT_MACHINES,
    }


@pytest.mark.slow
def test_builtins_do_not_take_over_a_state_machine_of_the_same_name(open_node):
    machines = {"tasks": audit.machine}
    with open_node(machines=machines) as node:
        note(node.client, "tasks")
    for attempt in (machines, MACHINES):
        with pytest.raises(paxos.ConfigurationInvalid, match="'tasks'"):
            open_node(machines=attempt, builtins=True).close()
    with open_node(machines=machines) as node:
        assert note(node.client, "tasks") == 2


def test_builtins_keep_the_class_that_the_cluster_file_names():
    classes = StartOptions(machines={}, builtins=True).classes({"tasks": "mine:Log"})
    assert classes == {**DEFAULT_MACHINES, "tasks": "mine:Log"}


@pytest.mark.slow
def test_builtins_do_not_replace_a_store_with_other_limits(open_node):
    machines = {"config": lambda: paxos.EdgeConfig(EdgeConfigLimits(value_bytes_max=100))}
    with open_node(machines=machines) as node:
        node.client.config.put("k", "acknowledged")
        with pytest.raises(paxos.CommandFailed):
            node.client.config.put("k", "rejected" * 50)
    with pytest.raises(paxos.ConfigurationInvalid, match=r"'config'.*keep passing it"):
        open_node(machines={}, builtins=True).close()
    with open_node(machines=machines, builtins=True) as node:
        assert node.client.config.get("k").value == "acknowledged"


class Slotted:
    """A state machine that allows no weak reference, like a dataclass with ``slots=True``."""

    __slots__ = ("inner",)

    def __init__(self):
        self.inner = audit.machine()

    def apply(self, command, at):
        return self.inner.apply(command, at)

    def query(self, query):
        return self.inner.query(query)

    def snapshot(self):
        return self.inner.snapshot()

    def restore(self, chunks):
        self.inner.restore(chunks)


@pytest.mark.slow
def test_discarded_instance_with_slots_is_freed_by_the_next_start(open_node):
    machine = Slotted()
    state = weakref.ref(machine.inner)
    earlier_threads = set(threading.enumerate())
    with open_node(machines={"audit": machine}) as node:
        assert note(node.client) == 1
        threads = set(threading.enumerate()) - earlier_threads
    # The node's threads refer to it until they end, which the standby does at its next poll.
    for thread in threads:
        if thread.name.startswith("paxos"):  # trio's idle threads stay, and refer to nothing
            thread.join()
    del machine, node, threads, thread
    gc.collect()
    with open_node(machines={"audit": Slotted()}) as node:
        assert note(node.client) == 2
    gc.collect()
    assert state() is None


@pytest.mark.slow
@pytest.mark.parametrize("factory", [audit.machine, Slotted])
def test_instance_serves_only_one_node_once(open_node, tmp_path_factory, factory):
    machines, other = {"audit": factory()}, tmp_path_factory.mktemp("other")
    with open_node(machines=machines) as node:
        with pytest.raises(paxos.ConfigurationInvalid, match="already used"):
            open_node(data=other, url=f"tcp://127.0.0.1:{free_base_port(1)}", machines=machines)
        assert note(node.client) == 1
    with pytest.raises(paxos.ConfigurationInvalid, match="already used"):
        open_node(machines=machines).close()
    with open_node(machines={"audit": factory()}) as node:
        assert note(node.client) == 2


@pytest.mark.parametrize("factory", [audit.machine, Slotted])
def test_instance_can_be_reused_after_a_start_that_applied_nothing(tmp_path, factory):
    port, machines = free_base_port(1), {"audit": factory()}
    file = paxos.cluster.bootstrap_cluster(
        tmp_path / "c", replicas=1, machines={"audit": "a:b"}, base_port=port
    )
    with socket.create_server(("127.0.0.1", port)), pytest.raises(paxos.TransportError):
        paxos.blocking.open_node(file, 1, machines=machines).close()
    with paxos.blocking.open_node(file, 1, machines=machines) as node:
        assert note(node.client) == 1


def test_tilde_is_expanded_unless_the_literal_directory_exists(tmp_path, url, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    assert read_settings(data="~/d", url=url).data == tmp_path / "home" / "d"
    (tmp_path / "~" / "d").mkdir(parents=True)
    assert read_settings(data="~/d", url=url).data == tmp_path / "~" / "d"


def test_open_local_runs_the_builtins_by_default_or_on_request():
    with paxos.blocking.open_local(replicas=1) as client:
        client.config.put("a", 1)
        with pytest.raises(paxos.CommandFailed, match="ACLs need a cluster with mutual TLS"):
            client.access.get_own_grants()
    with paxos.blocking.open_local(MACHINES, 1, builtins=True) as client, client.lock("a"):
        assert note(client) == 1


@pytest.mark.slow
async def test_open_client_defaults_to_the_variables_of_a_node(tmp_path, url, monkeypatch):
    with pytest.raises(paxos.ConfigurationInvalid, match="PAXOS_PEERS"):
        paxos.blocking.open_client()
    monkeypatch.setenv("PAXOS_PEERS", url)
    async with paxos.open_node(data=tmp_path, url=url):
        async with paxos.open_client() as client:
            await client.config.put("a", 1)
            assert isinstance(client.access, paxos.Access)
        monkeypatch.setenv("PAXOS_CLUSTER", "0" * 32)
        with paxos.blocking.open_client() as pinned:
            assert pinned.cluster == "0" * 32
        monkeypatch.setenv("PAXOS_CONFIG", str(tmp_path / "cluster.toml"))
        with paxos.blocking.open_client() as pinned:
            assert pinned.cluster == "0" * 32
        monkeypatch.delenv("PAXOS_CLUSTER")
        async with paxos.open_client() as from_file:
            assert from_file.cluster == client.cluster
        monkeypatch.setenv("PAXOS_PEERS", "tcp://127.0.0.1:1")
        with pytest.raises(paxos.ConfigurationInvalid, match="different clusters"):
            paxos.blocking.open_client()
