"""Retirement for a node that runs from a cluster file, and so has no formation rules.

Such a node cannot wait without its log, so it exits. Each member finds the successor by itself,
because all of them probe a member's URL while they have no connection to it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from paxos.cluster import ClusterFile, write_durably
from paxos.connect import TransportFor
from paxos.core.ids import NodeId
from paxos.formation import probes
from paxos.formation.messages import Probe
from paxos.formation.retirement import RETIRED_FILE, describe_retirement, reason_to_retire
from paxos.runtime.node import Node
from paxos.storage.base import StorageError
from paxos.support.exception_groups import unwrap_groups

PROBE_INTERVAL_S = 1.0


def require_not_retired(file: ClusterFile, node: NodeId) -> None:
    """Raise ``StorageError`` if the node's log is marked as retired."""
    log = file.data_directory(node)
    if (log / RETIRED_FILE).exists():
        reason = (log / RETIRED_FILE).read_text(encoding="utf-8", errors="replace").strip()
        raise StorageError(describe_retirement(file.cluster, reason, log))


@asynccontextmanager
async def watch_for_successor(
    file: ClusterFile, node: Node, transport_for: TransportFor
) -> AsyncIterator[None]:
    """Fail the node with a ``StorageError`` if its cluster must retire within the context."""
    with unwrap_groups():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.lifecycle.guard, _watch, file, node, transport_for)
            yield
            nursery.cancel_scope.cancel()


async def _watch(file: ClusterFile, node: Node, transport_for: TransportFor) -> None:
    while True:
        await trio.sleep(PROBE_INTERVAL_S)
        view = probes.build_view(node)
        for member in view.configuration.members:
            if not member.url or member.node in (view.node, *view.connected):
                continue
            request = Probe(url=file.node(node.id).url, cluster=file.cluster)
            response = await probes.probe(member.url, transport_for, request)
            if isinstance(response, str):
                continue
            if reason := reason_to_retire(file.lineage, view, response):
                _mark(file.data_directory(node.id), reason)
                require_not_retired(file, node.id)


def _mark(log: Path, reason: str) -> None:
    try:
        write_durably(log / RETIRED_FILE, f"{reason}\n")
    except OSError as error:
        raise StorageError(f"{log}: cannot record that {reason}: {error}") from error
