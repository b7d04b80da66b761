"""Runs many edges in one process for ``benchmarks.edges``, controlled through standard input.

It prints "ready" once all edges are synchronized. After each "watch" line, it prints "watching",
and then the monotonic time at which each edge received the next change.
"""

from __future__ import annotations

import argparse
import gc
import json
import resource
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import ClassVar

import trio

from paxos.core.state_machine import Stamp
from paxos.edge import data_directory, site
from paxos.logging import setup as log_setup
from paxos.runtime.node import Node
from paxos.storage.memory import MemoryStorage
from statemachines.config_copy.machine import ConfigCopy

ANY_PORT = "tcp://127.0.0.1:0"
CHANGED = b"global/setting"
"""The key that is changed."""

STARTING_MAX = 8
"""The limit on concurrent starts. Each waits for its disk and for the cluster."""


class RecordingCopy(ConfigCopy):
    """An edge's state machine, which records when it applies a change."""

    moments: ClassVar[list[float]] = []
    expected = 0
    are_done = trio.Event()

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply an update from the cluster."""
        answer = super().apply(command, at)
        if CHANGED in command:
            self.moments.append(time.monotonic())
            if len(self.moments) == RecordingCopy.expected:
                self.are_done.set()
        return answer


@asynccontextmanager
async def edges(urls: list[str], data: Path, numbers: range) -> AsyncIterator[list[Node]]:
    """Run edges inside the context. Each follows its own site and the shared keys."""
    places = trio.CapacityLimiter(STARTING_MAX)
    running: list[Node] = []

    async def run(number: int, *, task_status: trio.TaskStatus[None]) -> None:
        scope = [f"site-{number}/", "global/"]
        await places.acquire_on_behalf_of(number)
        async with site.open_edge(
            urls, data / str(number), scope=scope, site=scope[0], listen=ANY_PORT
        ) as edge:
            places.release_on_behalf_of(number)
            running.append(edge)
            task_status.started()
            await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        async with trio.open_nursery() as starting:
            for number in numbers:
                starting.start_soon(nursery.start, run, number)
        yield running
        nursery.cancel_scope.cancel()


async def main() -> None:
    """Serve until standard input ends."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("urls", type=lambda text: text.split(","))
    parser.add_argument("data", type=Path)
    parser.add_argument("first", type=int)
    parser.add_argument("count", type=int)
    options = parser.parse_args()
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    log_setup.configure(level="warning")
    # A thousand on one disk would wait for it, and fill it: elsewhere each has its own.
    data_directory.open_log = lambda cluster: MemoryStorage(cluster.identity(1))
    data_directory.EDGE_MACHINE_CLASS = f"{RecordingCopy.__module__}:{RecordingCopy.__name__}"
    numbers = range(options.first, options.first + options.count)
    gc.disable()  # it would look through all of them again and again
    async with edges(options.urls, options.data, numbers) as running:
        gc.collect()
        gc.freeze()
        gc.enable()
        print("ready", flush=True)
        while await trio.to_thread.run_sync(sys.stdin.readline):
            RecordingCopy.moments, RecordingCopy.expected = [], len(running)
            RecordingCopy.are_done = trio.Event()
            print("watching", flush=True)
            await RecordingCopy.are_done.wait()
            print(json.dumps(RecordingCopy.moments), flush=True)


if __name__ == "__main__":
    trio.run(main)
