"""The program of ``test_small_disk``: a site that sends through outages, with its cluster.

It takes a directory whose ``disk`` is a small file system, the number of commands, their size, and
how many to send at once. Each outage lasts until the queue is full, and the edge restarts in every
second one. Every third outage begins with commands that compress well.
"""

from __future__ import annotations

import os
import shutil
import sys
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

import trio

from paxos import typed
from paxos.edge import follower
from tests.edge.shop import Cloud, drained, shop_at
from tests.waiting import HANG_GUARD_S


@dataclass
class Readings(typed.State):
    ids: list[int] = field(default_factory=list)


@dataclass(frozen=True)
class Record(typed.Command[Readings, None]):
    id: int
    data: bytes

    def apply(self, readings, at):
        readings.ids.append(self.id)


@dataclass(frozen=True)
class Ids(typed.Query[Readings, list[int]]):
    def answer(self, readings):
        return readings.ids


def machine():
    return typed.Machine(Readings, Record, Ids)


async def main(directory, total, size, concurrency):
    cloud, ids, accepted, free = Cloud(directory), count(), {}, []

    async def try_send(edge, data):
        command = Record(next(ids), data)
        try:
            receipt = await shop_at(edge).send(command, timeout=HANG_GUARD_S)
        except typed.QueueFull:
            return False
        accepted[receipt.number] = command.id
        free.append(shutil.disk_usage(directory / "disk").free)
        return True

    async def fill(edge):
        has_room = True
        while has_room and len(accepted) < total:
            has_room = await try_send(edge, os.urandom(size))

    async with cloud.up(machine), cloud.edge("disk/site"):
        pass
    outages = 0
    while len(accepted) < total:
        async with cloud.edge("disk/site") as edge:
            for _ in range(2):
                async with cloud.up(machine):
                    if accepted:
                        await drained(edge)
                    assert await try_send(edge, os.urandom(size)), "a drained edge has refused"
                outages += 1
                for _ in range(0 if outages % 3 else 20):
                    total += await try_send(edge, bytes(size))
                async with trio.open_nursery() as nursery:
                    for _ in range(concurrency):
                        nursery.start_soon(fill, edge)
    async with cloud.up(machine) as node, cloud.edge("disk/site") as edge:
        await drained(edge)
        assert await shop_at(node).read(Ids()) == [accepted[each] for each in sorted(accepted)]
    print(f"{len(accepted)} commands, {outages} outages, at least {min(free) >> 20} MiB free")


if __name__ == "__main__":
    follower.RETRY_MIN_S, follower.RETRY_MAX_S = 0.02, 0.2
    trio.run(main, Path(sys.argv[1]), *map(int, sys.argv[2:]))
