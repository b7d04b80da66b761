"""Clients in programs that fork, and in those that end without closing them."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import paxos
from paxos import cluster
from paxos.testing.processes import free_base_port

ROOT = Path(__file__).parents[2]


@pytest.mark.slow
def test_forked_client_reconnects_or_raises_and_every_process_exits(
    served: Path,
) -> None:
    # Python 3.12 warns about forking with threads, which is the case under test.
    quiet = [sys.executable, "-W", "ignore::DeprecationWarning"]
    done = subprocess.run(
        [*quiet, "-m", "tests.client.forking_program", str(served)],
        check=False,
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert (done.returncode, done.stderr) == (0, "")
    before, asyncio_child, after, local_child, *blocking = done.stdout.splitlines()
    revision = int(before)
    assert int(after) == revision + 1
    assert "forked from it: open a client here" in asyncio_child
    assert "in-memory cluster runs in process" in local_child
    assert [int(each) - revision for each in blocking] == [2, 3, 4]


def run_program(program: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    quiet = [sys.executable, "-W", "ignore::DeprecationWarning"]
    command = [*quiet, "-c", program, *map(str, arguments)]
    return subprocess.run(command, check=False, capture_output=True, text=True, timeout=60)


EXIT_HANDLERS = """
import atexit, logging, sys

class Handler(logging.Handler):
    def close(self):
        client.config.put("exit/logging", lock.held)

handler = Handler()
atexit.register(lambda: client.config.put("exit/atexit", lock.held))

import paxos

client = paxos.blocking.open_client(sys.argv[1])
lock = client.lock("exit", seconds=600)
lock.acquire()
"""


@pytest.mark.slow
def test_client_is_usable_in_exit_handlers_and_then_releases_its_locks(served: Path) -> None:
    done = run_program(EXIT_HANDLERS, served)
    assert (done.returncode, done.stderr) == (0, "")
    with paxos.blocking.open_client(served) as client, client.lock("exit", wait=0):
        written = {entry.key: entry.value for entry in client.config.list("exit/")}
    assert written == {"exit/atexit": True, "exit/logging": True}


FORKED_NODE = """
import os, sys, paxos

node = paxos.blocking.open_node(sys.argv[1], 1)
node.client.config.put("a", 1)
held, holding = os.pipe()
if not os.fork():
    os.close(holding)
    os.read(held, 1)  # until the parent exits
    os._exit(0)
node.close()
with paxos.blocking.open_node(sys.argv[1], 1) as node:
    print(node.client.config.get("a").value)
"""


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["tcp", "ws"])
def test_node_with_a_forked_child_can_be_reopened(transport: str, tmp_path: Path) -> None:
    file = cluster.bootstrap_cluster(
        tmp_path / "c",
        replicas=1,
        machines={"config": "statemachines.edge_config:EdgeConfig"},
        transport=transport,
        base_port=free_base_port(1),
    )
    done = run_program(FORKED_NODE, file.path)
    assert (done.stdout, done.stderr) == ("1\n", "")


FORKED_LISTENER = """
import gc, os, socket, stat, sys, paxos

with paxos.blocking.open_node(sys.argv[1], 1) as node:
    client = paxos.blocking.open_client(sys.argv[1])  # node.client uses no socket
    client.config.put("a", 1)
    sockets = [each for each in gc.get_objects() if type(each) is socket.socket]
    opened = [each.fileno() for each in sockets if each.family == socket.AF_INET]
    opened = [each for each in opened if each >= 0]
    if not os.fork():
        print(len(opened) > 2, any(stat.S_ISSOCK(os.fstat(each).st_mode) for each in opened))
        sys.stdout.flush()
        os._exit(0)
    os.wait()
    print(node.client.config.get("a").value)
"""


@pytest.mark.slow
def test_forked_child_has_no_copy_of_the_sockets_of_a_node(tmp_path: Path) -> None:
    machines = {"config": "statemachines.edge_config:EdgeConfig"}
    file = cluster.bootstrap_cluster(
        tmp_path / "c", replicas=1, machines=machines, base_port=free_base_port(1)
    )
    assert run_program(FORKED_LISTENER, file.path).stdout == "True False\n1\n"
