"""Digest verification, which detects a relay that modified, dropped or delayed updates.

The edge fetches digests from a replica over a separate connection, and compares them with its copy
at the same revision. An edge that follows the replicas directly skips this, because replicas are
trusted. The same comparison shows whether an earlier release has hidden any key from a copy.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

import trio

from paxos.client.client import Client
from statemachines.config_copy.requests import (
    About,
    about_query,
    decode_about,
    decode_digest,
    digest_query,
)
from statemachines.edge_config.format import FORMAT_WITH_LEASES

REACH_S = 10.0
"""How long the copy may take to reach the revision of the cluster's digests."""


class _Part(NamedTuple):
    """The digest of the keys with ``prefix`` in [start, stop). A ``stop`` of None is unbounded."""

    number: int  # the format of the query
    prefix: str
    start: str
    stop: str | None
    digest: bytes


async def fault_of(
    machine: str,
    scope: Sequence[str],
    cluster: Client,
    local: Client,
    moved: Callable[[int], Awaitable[bool]],
    number: int,
) -> str:
    """Compare the copy with the cluster's current state. Return the mismatch, or "" if none.

    Args:
        machine: The state machine name of the configuration store, on both sides.
        scope: The key prefixes that the edge follows.
        cluster: A client of the replicas.
        local: A client of the edge's local replica.
        moved: Waits for the copy to advance, and returns whether it has reached a given revision.
        number: The format in which the edge replicates.
    """
    for prefix in scope:
        start: str | None = ""
        while start is not None:
            # Compare each page at its own revision: a large scope could outlast the history.
            had = await _revision(machine, local)
            query = digest_query(prefix, start, None, None, number)
            at, digest, stop = decode_digest((await cluster.read(machine, query, max_age=0.0)).data)
            if at < had:
                return "the copy has changes that the cluster never made"
            part = _Part(number, prefix, start, stop, digest)
            if fault := await _fault_in(machine, local, part, at, moved):
                return fault
            start = stop
    return ""


async def is_complete(machine: str, present: About, cluster: Client, local: Client) -> bool:
    """Return whether a copy that rests at ``present`` has every key and lease of its scope."""
    number, at = FORMAT_WITH_LEASES, present.revision
    for prefix in present.scope:
        start: str | None = ""
        while start is not None:
            query = digest_query(prefix, start, None, at, number)
            _, digest, stop = decode_digest((await cluster.read(machine, query, max_age=0.0)).data)
            if not await _is_same(machine, local, at, _Part(number, prefix, start, stop, digest)):
                return False
            start = stop
    return True


async def _fault_in(
    machine: str, local: Client, part: _Part, at: int, moved: Callable[[int], Awaitable[bool]]
) -> str:
    arrived = False
    with trio.move_on_after(REACH_S):
        while not await _is_same(machine, local, at, part):
            if arrived:
                return "the copy's digest differs from the cluster's"
            arrived = await moved(at)
        return ""
    return "the copy does not catch up with the cluster"


async def _revision(machine: str, local: Client) -> int:
    return decode_about((await local.read(machine, about_query())).data).about.revision


async def _is_same(machine: str, local: Client, at: int, part: _Part) -> bool:
    """Return whether the copy matches the digest of ``part`` at revision ``at``.

    If the copy has not reached that revision, its current revision is compared instead.
    """
    at = min(at, await _revision(machine, local))
    query = digest_query(part.prefix, part.start, part.stop, at, part.number)
    answer = await local.read(machine, query)
    return decode_digest(answer.data)[1:] == (part.digest, None)
