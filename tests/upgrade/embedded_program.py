"""An embedded replica with a writer and two readers: ``CONFIG NODE ROUTES HISTORY``.

``ROUTES`` is a JSON object with the URL to dial in place of each other node's. The program appends
its operations to ``HISTORY`` until it is killed. It also runs on the latest release.
"""

import itertools
import json
import os
import random
import sys
import time
from pathlib import Path

import trio

import paxos
import transports
from paxos.core.client.events import Ended
from paxos.core.client.protocol import Client

PROCESS_IDS = itertools.count(time.monotonic_ns())
"""Unique across restarts and nodes, as are the values, which are drawn from it too."""


class RoutedTransport:
    """Dials the other nodes through the fault proxy."""

    def __init__(self, url):
        self._transport = transports.transport_for(url)
        self.schemes, self.listen = self._transport.schemes, self._transport.listen

    async def connect(self, url, doorbell, nursery):
        return await self._transport.connect(ROUTES.get(url, url), doorbell, nursery)


def record(process, kind, operation, key, value):
    entry = {"process": process, "type": kind, "f": operation, "key": key, "value": value}
    os.write(HISTORY, json.dumps({**entry, "time": time.monotonic_ns()}).encode() + b"\n")


def report_follower_results(marker):
    """Create the file ``marker`` whenever a follower's result arrives before the leader's."""
    handle = Client.handle

    def observe(self, event, *clocks):
        effects = handle(self, event, *clocks)
        if type(event).__name__ == "FollowerAnswered" and Ended in map(type, effects):
            marker.touch()
        return effects

    Client.handle = observe


async def operate(client, operation):
    process = next(PROCESS_IDS)
    while True:
        # All nodes move on to a new key together, which keeps each key's history easy to check.
        key = f"key-{int(time.monotonic()) // 2}"
        value = next(PROCESS_IDS) if operation == "write" else None
        record(process, "invoke", operation, key, value)
        try:
            if operation == "write":
                await client.config.put(key, value)
            else:
                value = (await client.config.get(key)).value
        except (paxos.OutcomeUnknown, paxos.RequestRefused):
            record(process, "info", operation, key, value)
            process = next(PROCESS_IDS)
        else:
            record(process, "ok", operation, key, value)
        await trio.sleep(random.uniform(0, 0.03))  # its pace: nothing waits for this


async def main():
    async with (
        paxos.open_node(sys.argv[1], int(sys.argv[2]), transport_for=RoutedTransport) as node,
        trio.open_nursery() as nursery,
    ):
        for operation in ("write", "read", "read"):
            nursery.start_soon(operate, node.client, operation)


if __name__ == "__main__":
    ROUTES = json.loads(sys.argv[3])
    HISTORY = os.open(sys.argv[4], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    report_follower_results(Path(f"{sys.argv[4]}.learned"))
    trio.run(main)
