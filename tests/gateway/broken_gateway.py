"""``paxos`` with two planted gateway bugs: stale reads of single keys, and lost watch events."""

from __future__ import annotations

from dataclasses import replace

from paxos.cli import main
from statemachines.edge_config.kv.client import KvClient


def plant_bugs() -> None:
    read, changes = KvClient.range, KvClient.changes
    cache = {}

    async def cached_read(self, request, *arguments, **options):
        if request.end or request.key not in cache:
            cache[request.key] = await read(self, request, *arguments, **options)
        return cache[request.key]

    async def lossy_changes(self, *arguments, **options):
        found = await changes(self, *arguments, **options)
        return replace(found, events=tuple(e for e in found.events if e.kv.mod_revision % 3))

    KvClient.range, KvClient.changes = cached_read, lossy_changes


if __name__ == "__main__":
    plant_bugs()
    main()
