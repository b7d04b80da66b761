"""A run leaves no process, listener or network namespace behind, however it ends."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from jepsen_like.live import namespaces
from jepsen_like.live.cluster import LiveCluster
from jepsen_like.live.reaper import process_start_time
from tests.jepsen_like.live.clusters import process_exists, run
from tests.waiting import wait_until

RUN = """
import json, sys
from pathlib import Path
import trio
from jepsen_like.live.cluster import open_cluster

async def main():
    machines = {"config": "statemachines.edge_config:EdgeConfig"}
    directory, network = Path(sys.argv[1]), sys.argv[2]
    async with open_cluster(directory, machines=machines, replicas=2, network=network) as cluster:
        await cluster.processes.pause(1)
        print(json.dumps([cluster.processes.pid(node) for node in cluster.nodes]), flush=True)
        await trio.sleep_forever()

trio.run(main)
"""


def _killed_run(directory: Path, network: str) -> tuple[int, list[int]]:
    """Kill a run midway. Return its process ID and those of its nodes."""
    command = [sys.executable, "-c", RUN, str(directory), network]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            pids: list[int] = json.loads(process.stdout.readline())
        finally:
            process.kill()
        assert process.wait() == -signal.SIGKILL
    return process.pid, pids


def _listens(address: tuple[str, int]) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(address) == 0


@pytest.mark.slow
def test_run_that_fails_in_the_middle_leaves_no_process_and_no_listener(tmp_path: Path) -> None:
    pids: list[int] = []
    addresses: list[tuple[str, int]] = []

    async def act(cluster: LiveCluster) -> None:
        await cluster.processes.pause(1)
        pids.extend(cluster.processes.pid(node) for node in cluster.nodes)
        for node in cluster.nodes:
            addresses.append(cluster.network.listen_address(node))
            addresses.append(cluster.network.address("c0", node))
        assert all(_listens(address) for address in addresses)
        raise KeyError("in the middle")

    with pytest.raises(KeyError):
        run(tmp_path, act, replicas=2)
    assert len(pids) == 2
    assert not any(map(process_exists, pids))
    assert not any(map(_listens, addresses))


@pytest.mark.slow
def test_run_that_is_killed_leaves_no_process(tmp_path: Path) -> None:
    _, pids = _killed_run(tmp_path, "proxy")
    wait_until(lambda: not any(map(process_exists, pids)), "the nodes are gone")


@pytest.mark.slow
@pytest.mark.skipif(
    bool(namespaces.unsupported_reason()), reason=f"{namespaces.unsupported_reason()}"
)
def test_killed_run_leaves_no_network_namespace(tmp_path: Path) -> None:
    pid, pids = _killed_run(tmp_path, "namespaces")
    wait_until(lambda: not any(map(process_exists, pids)), "the nodes are gone")
    wait_until(lambda: f"jl{pid}" not in _namespaces_and_links(), "the namespaces are gone")


@pytest.mark.slow
@pytest.mark.skipif(
    bool(namespaces.unsupported_reason()), reason=f"{namespaces.unsupported_reason()}"
)
def test_sweep_removes_only_the_namespaces_of_dead_runs() -> None:
    with subprocess.Popen(["true"]) as ended:
        ended.wait()
    dead = namespaces.NamespaceNetwork([1, 2], ended.pid)
    mine = namespaces.NamespaceNetwork([1], os.getpid())
    try:
        dead.create()
        mine.create()
        assert set(namespaces.remove_stale_namespaces()) == set(dead.names)
        assert f"jl{ended.pid}" not in _namespaces_and_links()
        assert f"jl{os.getpid()}" in _namespaces_and_links()
    finally:
        dead.remove()
        mine.remove()
    assert f"jl{os.getpid()}" not in _namespaces_and_links()


def test_process_start_time_is_stable_and_empty_after_exit() -> None:
    assert process_start_time(os.getpid()) == process_start_time(os.getpid()) != ""
    with subprocess.Popen(["true"]) as ended:
        ended.wait()
    assert process_start_time(ended.pid) == ""


def _namespaces_and_links() -> str:
    """Return the names of all namespaces and links of this machine."""
    commands = (["ip", "netns", "list"], ["ip", "-brief", "link", "show"])
    return "".join(
        subprocess.run(command, check=True, capture_output=True, text=True).stdout
        for command in commands
    )
