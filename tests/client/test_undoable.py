"""A claim or lease is released if its caller is cancelled before the response arrives."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
import trio

import paxos
from paxos.client.sync.wrappers import AsyncAdapter
from statemachines.edge_config.client import EdgeConfigClient
from statemachines.edge_config.machine import EdgeConfig
from statemachines.task_log.client import TaskLogClient
from statemachines.task_log.machine import TaskLog
from statemachines.task_log.requests import node_spec, task_spec
from tests.client.flavors import FLAVORS, Awaited

HOUR = 3600 * 1_000_000


def run_cancelled(way: str, scenario: Any) -> None:
    """Run ``scenario(client, cancelled)``; ``cancelled(call)`` cancels while it is applied."""
    hooks: list[Callable[[], object]] = []

    def hooked(machine: Any) -> Any:
        class Hooked(machine):
            def apply(self, command: bytes, at: paxos.Stamp) -> Any:
                if hooks:
                    hooks.pop()()
                return super().apply(command, at)

        return Hooked

    async def cancelled(call: Any) -> None:
        if way == "trio":
            with trio.CancelScope() as scope:
                hooks.append(scope.cancel)
                await call()
            assert scope.cancelled_caught
        elif way == "asyncio":
            task = asyncio.ensure_future(call())
            hooks.append(partial(task.get_loop().call_soon_threadsafe, task.cancel))
            await asyncio.wait([task])
            assert task.cancelled()
        else:
            hooks.append(partial(signal.pthread_kill, threading.get_ident(), signal.SIGINT))
            with pytest.raises(KeyboardInterrupt):
                await call()

    async def with_port(client: Any) -> None:
        await scenario(
            AsyncAdapter(client._blocking) if isinstance(client, Awaited) else client, cancelled
        )

    machines = {"config": hooked(EdgeConfig), "tasks": hooked(TaskLog)}
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        FLAVORS[way](with_port, lambda module: module.open_local(machines, replicas=1))
    finally:
        signal.signal(signal.SIGINT, before)


@pytest.mark.parametrize("way", FLAVORS)
def test_canceled_claim_releases_its_tasks_without_using_an_attempt(way: str) -> None:
    async def scenario(client: Any, cancelled: Any) -> None:
        log = TaskLogClient(client)
        registration = (await log.register(node_spec("n", "cloud", lease=HOUR))).registration
        await log.submit([task_spec("t", "job", attempts=1)])
        claim = partial(log.claim, "n", registration, 1, HOUR)
        await cancelled(claim)
        assert [(each.task.id, each.attempt) for each in (await claim()).claims] == [("t", 1)]

    run_cancelled(way, scenario)


@pytest.mark.parametrize("way", FLAVORS)
def test_canceled_grant_leaves_no_lease(way: str) -> None:
    async def scenario(client: Any, cancelled: Any) -> None:
        store = EdgeConfigClient(client)
        before = (await store.grant(3600)).lease
        await cancelled(partial(store.grant, 3600))
        assert (await store.grant(3600)).lease == before + 2
        assert (await store.lease(before + 1)).seconds is None

    run_cancelled(way, scenario)
