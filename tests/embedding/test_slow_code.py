"""Slow queries and commands on real nodes, each of which has its own thread and sockets."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from queue import SimpleQueue

import pytest

import paxos
from paxos import typed
from paxos.core.client.protocol import Client
from paxos.core.errors import Interrupted
from paxos.runtime.user_code import held_clients
from paxos.testing.processes import free_base_port
from tests.waiting import HANG_GUARD_S, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.gate]

signals = SimpleQueue()
release = threading.Event()
first_to_apply = threading.Semaphore(0)


@dataclass
class Total(typed.State):
    value: int = 0
    parts: dict[str, int] = field(default_factory=lambda: {"a": 1})


@dataclass(frozen=True)
class Add(typed.Command[Total, int]):
    def apply(self, state, at):
        state.value += 1
        return state.value


@dataclass(frozen=True)
class Block(typed.Command[Total, None]):
    def apply(self, state, at):
        signals.put("blocked")
        release.wait(HANG_GUARD_S)


@dataclass(frozen=True)
class BlockFirstNode(typed.Command[Total, None]):
    def apply(self, state, at):
        if first_to_apply.acquire(blocking=False):
            release.wait(HANG_GUARD_S)


def scan_until_released(state):
    assert threading.current_thread().name == "paxos job"
    signals.put("started")
    try:
        while not release.is_set():
            sum(state.parts.values())
    except Interrupted:
        signals.put("interrupted")
        raise


@dataclass(frozen=True)
class Report(typed.Query[Total, int], background=True):
    def answer(self, state):
        scan_until_released(state)
        return state.value


@dataclass(frozen=True)
class Reached(typed.Watch[Total, int], background=True):
    value: int

    def answer(self, state):
        scan_until_released(state)
        return state.value if state.value >= self.value else None


def next_signal():
    return signals.get(timeout=HANG_GUARD_S)


@pytest.fixture(params=["tcp", "ws"])
def nodes(request, tmp_path):
    """Three nodes, the leader first."""
    port = free_base_port(3)
    urls = [f"{request.param}://127.0.0.1:{port + n}" for n in range(3)]
    requests = (Add, Block, BlockFirstNode, Report, Reached)
    machines = {"m": lambda: typed.Machine(Total, *requests, check_determinism=False)}

    def start(n):
        data = tmp_path / str(n)
        return paxos.blocking.open_node(data=data, url=urls[n], peers=urls, machines=machines)

    release.clear()
    with ExitStack() as stack, ThreadPoolExecutor(3) as pool:
        nodes = [stack.enter_context(each) for each in pool.map(start, range(3))]
        stack.callback(release.set)
        typed.BlockingClient(nodes[0].client, "m").submit(Add(), timeout=HANG_GUARD_S)
        # The write needed only two nodes, and a node that is inside a command dials no peer.
        wait_until(lambda: all(len(node.status()["peers"]) == 2 for node in nodes), "all connect")
        yield sorted(nodes, key=lambda node: not node.is_leader)
    while not signals.empty():
        signals.get()


def test_writes_continue_beside_a_slow_query_and_a_slow_watch(nodes):
    app = typed.BlockingClient(nodes[0].client, "m")
    with ThreadPoolExecutor(2) as pool:
        report = pool.submit(app.read, Report(), timeout=HANG_GUARD_S)
        reached = pool.submit(app.watch, Reached(3))
        assert [next_signal(), next_signal()] == ["started", "started"]
        assert [app.submit(Add(), timeout=HANG_GUARD_S) for _ in range(2)] == [2, 3]
        release.set()
        assert (report.result(), reached.result()) == (1, 3)


def test_slow_query_ends_with_its_timeout(nodes):
    with pytest.raises(paxos.RequestRefused):
        typed.BlockingClient(nodes[0].client, "m").read(Report(), timeout=1.0)
    assert [next_signal(), next_signal()] == ["started", "interrupted"]


def test_client_stays_with_a_leader_that_is_inside_a_long_command(nodes, monkeypatch):
    with paxos.blocking.open_client([node.url for node in nodes]) as client:
        app = typed.BlockingClient(client, "m")
        app.submit(Add(), timeout=HANG_GUARD_S)
        failovers = []
        monkeypatch.setattr(Client, "_fail_over", lambda *arguments: failovers.append(arguments))
        threading.Timer(3.5, release.set).start()  # well after the client's response timeout
        app.submit(Block(), timeout=HANG_GUARD_S)
        assert failovers == []


def test_client_leaves_a_leader_that_hangs_alone(nodes, monkeypatch):
    monkeypatch.setattr(held_clients, "HOLD_S_MAX", 2 * HANG_GUARD_S)
    first_to_apply.release()
    with paxos.blocking.open_client([node.url for node in nodes]) as client:
        app = typed.BlockingClient(client, "m")
        app.submit(BlockFirstNode(), timeout=HANG_GUARD_S / 2)
        assert app.submit(Add(), timeout=HANG_GUARD_S / 2) == 2


def test_followers_run_a_slow_command_while_the_leader_is_inside_it(nodes):
    ballot = nodes[0].status()["ballot"]
    app = typed.BlockingClient(nodes[0].client, "m")
    with ThreadPoolExecutor(1) as pool:
        blocked = pool.submit(app.submit, Block(), timeout=HANG_GUARD_S)
        assert [next_signal() for _ in nodes] == ["blocked"] * 3
        threading.Timer(1.5, release.set).start()  # three election timeouts
        blocked.result()
    assert app.submit(Add(), timeout=HANG_GUARD_S) == 2
    status = nodes[0].status()
    assert (status["role"], status["ballot"]) == ("leader", ballot)
    assert status["stalls"]["command"]["call"] == "Block.apply"


def test_slow_replay_at_startup_is_not_reported_as_a_stall(tmp_path):
    """``paxos doctor`` would otherwise report a problem after every restart of a large node."""
    url, replay_s = f"tcp://127.0.0.1:{free_base_port(1)}", 2.0
    machines = {"m": lambda: typed.Machine(Total, Add, BlockFirstNode, check_determinism=False)}
    with paxos.blocking.open_node(data=tmp_path, url=url, machines=machines) as node:
        for command in (BlockFirstNode(), Add()):
            typed.BlockingClient(node.client, "m").submit(command, timeout=HANG_GUARD_S)
    release.clear()
    first_to_apply.release()
    threading.Timer(replay_s, release.set).start()
    with paxos.blocking.open_node(data=tmp_path, url=url, machines=machines) as node:
        assert typed.BlockingClient(node.client, "m").submit(Add(), timeout=HANG_GUARD_S) == 2
        assert release.is_set()
        stalls = node.status()["stalls"].values()
    assert [each for each in stalls if each["recent_max_s"] > replay_s / 2] == []
