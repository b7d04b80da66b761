"""A client that runs in a recorded release, and mirrors a prefix by listing and watching it.

    mirror_program.py CLUSTER_FILE PREFIX

It prints one JSON line when it is ready, and answers each JSON line on standard input. It may
import only what every recorded release has at the same path.
"""

from __future__ import annotations

import hashlib
import json
import sys
from importlib.util import find_spec
from pkgutil import resolve_name

import trio

import paxos

TIMEOUT_S = 60
POLL_S = 0.05


def fingerprint(value):
    return hashlib.sha256(value if isinstance(value, bytes) else str(value).encode()).hexdigest()


def contents(entries):
    return {entry.key: [entry.changed, fingerprint(entry.value)] for entry in entries}


class Mirror:
    """The keys below a prefix, kept current as the manual advises."""

    def __init__(self):
        self.keys = {}
        self.listings = 0
        self._changed = trio.lowlevel.ParkingLot()

    async def wait_until(self, holds):
        with trio.fail_after(TIMEOUT_S):
            while not holds():
                await self._changed.park()

    async def follow(self, client, prefix):
        compacted = resolve_name("statemachines.edge_config_client:RevisionCompacted")
        while True:
            try:
                listing = await client.config.list(prefix)
                self.keys = contents(listing)
                self.listings += 1
                self._changed.unpark_all()
                async for change in client.config.watch(prefix, after=listing.revision):
                    if change.deleted:
                        del self.keys[change.key]
                    else:
                        self.keys[change.key] = [change.revision, fingerprint(change.value)]
                    self._changed.unpark_all()
            except compacted:
                continue


async def inspect_edge(cluster, url, prefix, last):
    """Wait until an edge has the key ``last``. Return its keys and the result of a digest check."""
    module = "digest_check" if find_spec("paxos.edge.digest_check") else "checking"
    checks = resolve_name(f"paxos.edge.{module}")
    find_mismatch = getattr(checks, "find_mismatch", None) or checks.fault_of

    async def moved(_revision):
        await trio.sleep(POLL_S)
        return False

    async with paxos.open_client([url], timeout=TIMEOUT_S) as edge:
        async with trio.open_nursery() as nursery:
            mirror = Mirror()
            nursery.start_soon(mirror.follow, edge, prefix)
            await mirror.wait_until(lambda: last in mirror.keys)
            nursery.cancel_scope.cancel()
        fault = await find_mismatch("config", [prefix], cluster, edge, moved)
        return {"keys": contents(await edge.config.list(prefix)), "fault": fault}


async def answer(client, prefix, mirror, question):
    if "edge" in question:
        return await inspect_edge(client, question["edge"], prefix, question["last"])
    if "lock" in question:
        async with client.lock(question["lock"]) as lock:
            return {"lease": lock.lease}
    if "barrier" in question:
        await client.meet(question["barrier"], question["size"])
        return {}
    if "get" in question:
        return contents([await client.config.get(question["get"])])
    await mirror.wait_until(lambda: question["last"] in mirror.keys)
    listed = contents(await client.config.list(prefix))
    return {"listed": listed, "watched": mirror.keys, "listings": mirror.listings}


async def main(cluster_file, prefix):
    mirror = Mirror()
    async with (
        paxos.open_client(cluster_file, timeout=TIMEOUT_S) as client,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(mirror.follow, client, prefix)
        await mirror.wait_until(lambda: mirror.listings)
        print("{}", flush=True)
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            question = json.loads(line)
            found = await answer(client, prefix, mirror, question)
            print(json.dumps({"number": question["number"], **found}), flush=True)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
