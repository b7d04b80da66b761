"""Watches on a frozen replica, whose connections stay open but idle."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

import paxos
from statemachines.edge_config.client import EdgeConfigClient
from tests.cli.replicas import Replicas, replicas

pytestmark = pytest.mark.slow

GUARD_S = 45.0
"""Shorter than the operating system's connection timeouts, which would also end the wait."""


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Replicas]:
    with replicas(tmp_path / "c") as cluster:
        cluster.start(1, 2, 3)
        yield cluster


def test_watch_on_a_frozen_replica_fails_over(three: Replicas) -> None:
    follower = next(node for node in three.nodes if node != three.leader())
    others = [three.url(node) for node in three.nodes if node != follower]

    async def watch_and_change() -> None:
        async with (
            paxos.open_client([three.url(follower), *others], watch_silence=1.0) as watcher,
            paxos.open_client(others) as other,
        ):
            await EdgeConfigClient(watcher).get("k", level="local")  # connects to the follower
            three.running[follower].send_signal(signal.SIGSTOP)
            with trio.fail_after(GUARD_S):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(EdgeConfigClient(watcher).watch_once, "k", 0)
                    await EdgeConfigClient(other).put("k", b"1")

    try:
        trio.run(watch_and_change)
    finally:
        three.running[follower].send_signal(signal.SIGCONT)


@pytest.mark.parametrize("command", [("config", "watch"), ("task", "watch")], ids=" ".join)
def test_watch_commands_accept_an_idle_timeout(three: Replicas, command: tuple[str, ...]) -> None:
    assert three("config", "put", "k", "1").exit_code == 0
    assert three("task", "submit", "t", "--kind", "x").exit_code == 0
    shown = three(*command, "--silence", "500ms", "--from-revision", "1", "--events", "1")
    assert shown.exit_code == 0, shown.output
    refused = three(*command, "--silence", "soon")
    assert refused.exit_code == 2
    assert "--silence" in refused.stderr
