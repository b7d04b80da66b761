"""While leaders are killed, every client call completes and reports a correct outcome.

Each call writes a key of its own. So the keys that are there in the end, and how often each was
written, show what became of every call. Every second call adds to a counter that all share instead.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import trio

import paxos
from statemachines.edge_config.client import EdgeConfigClient
from tests.cli.replicas import Replicas
from tests.client.flavors import FLAVORS
from tests.waiting import wait_until

LIMIT_S = 5.0
CALLS_BETWEEN = 200
COUNTER = "counter/calls"


class Call(NamedTuple):
    key: str
    end: str
    took_s: float


async def write(client: Any, name: str, calls: list[Call], enough: threading.Event) -> None:
    number = 0
    while not enough.is_set():
        number += 1
        key, began = f"{name}/{number}", time.monotonic()
        try:
            if number % 2:
                await client.config.put(key, number)
            else:
                key = COUNTER
                await client.counter("calls").add()
            end = "done"
        except paxos.OutcomeUnknown:
            end = "unknown"
        except paxos.RequestRefused:
            end = "refused"
        calls.append(Call(key, end, time.monotonic() - began))


async def written(config: Path) -> dict[str, int]:
    """Return every key, and how often it was written."""
    async with paxos.open_client(config, timeout=60) as client:
        return {item.key: item.version async for item in EdgeConfigClient(client).items()}


@pytest.mark.parametrize(
    ("clients", "kills", "every_s"),
    [
        pytest.param(2, 2, 0, marks=pytest.mark.slow),
        pytest.param(16, 12, 5, marks=pytest.mark.nightly),
    ],
)
def test_calls_during_failover_finish_with_accurate_outcomes(
    clients: int, kills: int, every_s: float, tmp_path: Path
) -> None:
    replicas = Replicas(tmp_path / "cluster", "tcp", 3, "segments")
    calls: list[Call] = []
    enough = threading.Event()

    def work(way: str, number: int) -> None:
        FLAVORS[way](
            partial(write, name=f"{way}/{number}", calls=calls, enough=enough),
            lambda module: module.open_client(replicas.config, timeout=LIMIT_S),
        )

    def work_goes_on() -> None:
        before = len(calls)
        wait_until(lambda: len(calls) > before + CALLS_BETWEEN, "calls are answered")

    try:
        replicas.start(*replicas.nodes)
        with ThreadPoolExecutor(len(FLAVORS) * clients) as threads:
            working = [
                threads.submit(work, way, number) for way in FLAVORS for number in range(clients)
            ]
            try:
                for _ in range(kills):
                    due = time.monotonic() + every_s
                    work_goes_on()
                    leader = replicas.leader()
                    replicas.kill(leader)
                    work_goes_on()
                    replicas.start(leader)
                    enough.wait(due - time.monotonic())
            finally:
                enough.set()
            for each in working:
                each.result()
        there = trio.run(written, replicas.config)
        with paxos.blocking.open_client(replicas.config) as client:
            counted = client.counter("calls").get()
    finally:
        replicas.close()
    ended = {end: {call.key for call in calls if call.end == end} for end in ("done", "unknown")}
    assert {key.split("/")[0] for key in ended["done"]} == {*FLAVORS, "counter"}
    assert ended["done"] <= there.keys() <= ended["done"] | ended["unknown"]
    added = [call.end for call in calls if call.key == COUNTER]
    assert 0 <= counted - added.count("done") <= added.count("unknown")
    assert there.pop(COUNTER) == counted
    assert set(there.values()) == {1}
    longest_s = max(call.took_s for call in calls)
    print(Counter(call.end for call in calls), f"counted {counted}, longest {longest_s:.2f} s")
