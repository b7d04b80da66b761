"""A node with a peer list that dials through proxies, and notes its digest after every slot.

Its arguments are the file for the digests, and a JSON object of proxy URLs by peer URL.
"""

from __future__ import annotations

import json
import sys

import trio

import paxos
import transports
from paxos.archive import intervals, snapshot_uploads
from paxos.core.serving.executor import Executor
from paxos.logging import setup as log_setup
from tests.archive import bank


class Detour:
    def __init__(self, url: str, proxies: dict[str, str]) -> None:
        self._inner, self._proxies = transports.transport_for(url), proxies
        self.schemes, self.listen = self._inner.schemes, self._inner.listen

    async def connect(self, url, doorbell, nursery):
        return await self._inner.connect(self._proxies.get(url, url), doorbell, nursery)


async def main(digests, proxies: dict[str, str]) -> None:
    apply = Executor.apply

    def apply_and_note(executor, slot, value, feature):
        applied = apply(executor, slot, value, feature)
        money = dict(executor.versions.machines["bank"].state.money)
        digests.write(json.dumps([slot, value.calendar, executor.digest().hex(), money]) + "\n")
        return applied

    Executor.apply = apply_and_note
    # Many snapshots and merges.
    snapshot_uploads.REPLAY_BYTES_MIN, intervals.CHECK_INTERVAL_S = 512 * 1024, 3.0
    intervals.AUDIT_INTERVAL_S, intervals.MERGE_GRACE_S = 3.0, 2.0
    async with paxos.open_node(
        machines={"bank": bank.machine()}, transport_for=lambda url: Detour(url, proxies)
    ):
        await trio.sleep_forever()


if __name__ == "__main__":
    log_setup.configure("console", "info")
    with open(sys.argv[1], "a", buffering=1) as file:
        trio.run(main, file, json.loads(sys.argv[2]))
