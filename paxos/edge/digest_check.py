"""Digest verification, which detects a relay that modified, dropped or delayed updates.

The edge fetches digests from a replica over a separate connection, and compares them with its copy
at the same revision. An edge that follows the replicas directly skips this, because replicas are
trusted. The same comparison shows whether an incomplete copy (see ``formats``) lacks any key.

An edge behind a relay verifies digests instead of signatures. With signed changes, an edge would
never serve a faulty relay's data, even briefly. But signing would block the replica's event loop
for 54 µs per change.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

import trio

from paxos.client.client import Client
from statemachines.config_copy.requests import (
    CopyPosition,
    decode_digest,
    decode_status,
    digest_query,
    status_query,
)
from statemachines.edge_config.format import FORMAT_WITH_LEASES

CATCH_UP_TIMEOUT_S = 10.0
"""How long the copy may take to reach the revision of the cluster's digests."""


class _RangeDigest(NamedTuple):
    """The digest of the keys with ``prefix`` in [start, stop). A ``stop`` of None is unbounded."""

    prefix: str
    start: str
    stop: str | None
    digest: bytes


async def find_mismatch(
    machine: str,
    scope: Sequence[str],
    cluster: Client,
    local: Client,
    wait_for_revision: Callable[[int], Awaitable[bool]],
) -> str:
    """Compare the copy with the cluster's current state. Return the mismatch, or "" if none.

    Args:
        machine: The state machine name of the configuration store, on both sides.
        scope: The key prefixes that the edge follows.
        cluster: A client of the replicas.
        local: A client of the edge's local replica.
        wait_for_revision: Waits for the copy to advance, and returns whether it has reached a given
            revision.
    """
    for prefix in scope:
        start: str | None = ""
        while start is not None:
            # Compare each page at its own revision: a large scope could outlast the history.
            local_revision = await _read_revision(machine, local)
            query = digest_query(prefix, start, None, None, FORMAT_WITH_LEASES)
            revision, digest, stop = decode_digest(
                (await cluster.read(machine, query, max_age=0.0)).data
            )
            if revision < local_revision:
                return "the copy has changes that the cluster never made"
            expected = _RangeDigest(prefix, start, stop, digest)
            if mismatch := await _check_range(
                machine, local, expected, revision, wait_for_revision
            ):
                return mismatch
            start = stop
    return ""


async def is_complete(machine: str, position: CopyPosition, cluster: Client, local: Client) -> bool:
    """Return whether a copy that rests at ``position`` has every key and lease of its scope."""
    revision = position.revision
    for prefix in position.scope:
        start: str | None = ""
        while start is not None:
            query = digest_query(prefix, start, None, revision, FORMAT_WITH_LEASES)
            _, digest, stop = decode_digest((await cluster.read(machine, query, max_age=0.0)).data)
            if not await _digest_matches(
                machine, local, revision, _RangeDigest(prefix, start, stop, digest)
            ):
                return False
            start = stop
    return True


async def _check_range(
    machine: str,
    local: Client,
    expected: _RangeDigest,
    revision: int,
    wait_for_revision: Callable[[int], Awaitable[bool]],
) -> str:
    caught_up = False
    with trio.move_on_after(CATCH_UP_TIMEOUT_S):
        while not await _digest_matches(machine, local, revision, expected):
            if caught_up:
                return "the copy's digest differs from the cluster's"
            caught_up = await wait_for_revision(revision)
        return ""
    return "the copy does not catch up with the cluster"


async def _read_revision(machine: str, local: Client) -> int:
    return decode_status((await local.read(machine, status_query())).data).position.revision


async def _digest_matches(
    machine: str, local: Client, revision: int, expected: _RangeDigest
) -> bool:
    """Return whether the copy matches the digest of ``expected`` at revision ``revision``.

    If the copy has not reached that revision, its current revision is compared instead.
    """
    revision = min(revision, await _read_revision(machine, local))
    query = digest_query(
        expected.prefix, expected.start, expected.stop, revision, FORMAT_WITH_LEASES
    )
    response = await local.read(machine, query)
    return decode_digest(response.data)[1:] == (expected.digest, None)
