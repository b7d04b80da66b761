"""Finds out what a relay altered, left out or held back: the cluster itself is asked for a digest.

The question goes to a replica on a connection of its own, and the copy is compared as of the
revision that the answer names. An edge that follows replicas needs none of this: they are trusted.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

import trio

from paxos.client.client import Client
from statemachines.config_copy.requests import (
    about_query,
    decode_about,
    decode_digest,
    digest_query,
)

REACH_S = 10.0
"""How long a copy may take to get where the cluster was when it was asked."""


class _Part(NamedTuple):
    """Keys in [start, stop) that begin with ``prefix``; without a stop, all from ``start`` on."""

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
) -> str:
    """Return what is wrong with a copy; empty if it is what the cluster had when this was called.

    Args:
        machine: The name of the configuration, in the cluster and at the edge.
        scope: Prefixes of the keys that are followed.
        cluster: Asks the replicas.
        local: Asks the copy.
        moved: Waits until the copy has gone on, and returns whether it is said to be at a revision.
    """
    had = await _revision(machine, local)
    at, parts = await _digests(machine, scope, cluster)
    if at < had:
        return "it has changes that the cluster never made"
    arrived = False
    with trio.move_on_after(REACH_S):
        while not await _is_same(machine, local, at, parts):
            if arrived:
                return "it is not what the cluster has"
            arrived = await moved(at)
        return ""
    return "it stays behind the cluster"


async def _revision(machine: str, local: Client) -> int:
    return decode_about((await local.read(machine, about_query())).data).about.revision


async def _digests(machine: str, scope: Sequence[str], cluster: Client) -> tuple[int, list[_Part]]:
    """Return the cluster's revision, and digests of all keys in scope as they were then."""
    at: int | None = None
    parts: list[_Part] = []
    for prefix in scope:
        start: str | None = ""
        while start is not None:
            query = digest_query(prefix, start, None, at)
            at, digest, stop = decode_digest((await cluster.read(machine, query, max_age=0.0)).data)
            parts.append(_Part(prefix, start, stop, digest))
            start = stop
    assert at is not None  # a scope has a prefix
    return at, parts


async def _is_same(machine: str, local: Client, at: int, parts: Sequence[_Part]) -> bool:
    """Whether the copy is the same as of a revision, or as of its own if that is earlier."""
    at = min(at, await _revision(machine, local))
    for prefix, start, stop, digest in parts:
        answer = await local.read(machine, digest_query(prefix, start, stop, at))
        if decode_digest(answer.data)[1:] != (digest, None):
            return False
    return True
