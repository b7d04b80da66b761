"""An embedded replica with a writer, two readers and slow commands.

    embedded_program.py CONFIG NODE ROUTES HISTORY

``ROUTES`` is a JSON object with the URL to dial in place of each other node's. The program appends
its operations to ``HISTORY`` until it is killed. It also runs on the latest release.
"""

import itertools
import json
import os
import random
import sys
import time
from contextlib import suppress
from pathlib import Path

import trio

import paxos
import transports
from paxos.core.client.events import Ended
from paxos.core.client.protocol import Client

PROCESS_IDS = itertools.count(time.monotonic_ns())
"""Unique across restarts and nodes, as are the values, which are drawn from it too."""

SLOW_COMMANDS_S = (0.03, 0.03, 0.3, 0.7)
"""The longest exceeds the election timeout."""

REPLAY_AGE_S = 3


class Sleeper:
    """A state machine without state, whose commands only take time."""

    def apply(self, command, at):
        seconds, sent_at = json.loads(command)
        if time.monotonic() < sent_at + REPLAY_AGE_S:  # otherwise each restart would take longer
            time.sleep(seconds)
        return b""

    def query(self, query):
        return b""

    def snapshot(self):
        return []

    def restore(self, chunks):
        pass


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
        except paxos.OutcomeUnknown, paxos.RequestRefused:
            record(process, "info", operation, key, value)
            process = next(PROCESS_IDS)
        else:
            record(process, "ok", operation, key, value)
        await trio.sleep(random.uniform(0, 0.03))  # its pace: nothing waits for this


async def apply_slow_command(client, seconds):
    while True:
        with suppress(paxos.OutcomeUnknown, paxos.RequestRefused):
            return await client.submit("sleeper", json.dumps([seconds, time.monotonic()]).encode())
        await trio.sleep(0.1)


async def main():
    options = {"machines": {"sleeper": Sleeper}, "builtins": True, "transport_for": RoutedTransport}
    async with (
        paxos.open_node(sys.argv[1], int(sys.argv[2]), **options) as node,
        trio.open_nursery() as nursery,
    ):
        # The test waits for this node's writes, so every mix of releases applies a slow command.
        await apply_slow_command(node.client, max(SLOW_COMMANDS_S))
        for operation in ("write", "read", "read"):
            nursery.start_soon(operate, node.client, operation)
        while True:
            await trio.sleep(random.uniform(2, 6))
            await apply_slow_command(node.client, random.choice(SLOW_COMMANDS_S))


if __name__ == "__main__":
    ROUTES = json.loads(sys.argv[3])
    HISTORY = os.open(sys.argv[4], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    report_follower_results(Path(f"{sys.argv[4]}.learned"))
    trio.run(main)
