"""The load generator for the floor: ``our_load`` with a minimal awaitable client."""

from __future__ import annotations

import socket
import sys
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import trio
from msgpack import Packer, Unpacker
from trio.lowlevel import Abort, Task, current_task, reschedule, wait_task_rescheduled

from benchmarks.peers import our_load
from benchmarks.peers.floor_server import RECEIVE_BYTES, without_delay
from statemachines.edge_config.json_client import ConfigStore


class Bare:
    """Batches the requests of one scheduler pass. They must be all reads or all writes."""

    def __init__(self, sock: socket.socket) -> None:
        self.config = ConfigStore(self)
        self._sock = sock
        self._is_read = False
        self._unsent: list[bytes] = []
        self._waiting: deque[Task] = deque()
        self._results: dict[Task, bytes] = {}

    async def execute(self, _machine: str, command: bytes) -> tuple[int, bytes]:
        """Wait for a command's result."""
        task = current_task()
        self._unsent.append(command)
        self._waiting.append(task)
        await wait_task_rescheduled(_abort)
        return 0, self._results.pop(task)

    def query(self, machine: str, query: bytes, _level: str) -> Any:
        """Return an awaitable for a query's result."""
        self._is_read = True
        return self.execute(machine, query)

    async def run(self) -> None:
        """Send batches and deliver their results in order. This busy-waits unless tasks loop."""
        pack, unpacker = Packer().pack, Unpacker()
        while True:
            while not self._unsent:
                await trio.lowlevel.checkpoint()
            unsent, self._unsent = self._unsent, []
            self._sock.sendall(pack((self._is_read, unsent)))
            while not (answers := list(unpacker)):
                await trio.lowlevel.wait_readable(self._sock)
                unpacker.feed(self._sock.recv(RECEIVE_BYTES))
            for result in answers[0]:
                task = self._waiting.popleft()
                self._results[task] = result
                reschedule(task)


def _abort(_: object) -> Abort:
    return Abort.SUCCEEDED


@asynccontextmanager
async def open_bare(endpoints: list[str]) -> AsyncIterator[Bare]:
    """Connect a client to the leader."""
    host, _, port = endpoints[0].partition(":")
    with without_delay(socket.create_connection((host, int(port)))) as sock:
        async with trio.open_nursery() as nursery:
            client = Bare(sock)
            nursery.start_soon(client.run)
            yield client
            nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(our_load.main, sys.argv[1:], open_bare)
