"""The part of a cluster's lineage that a node tells its clients, so they can follow a restore.

It is one item in the settings of a ``Welcome``. A cluster that replaces no other sends none.
See ``paxos.cluster.lineage`` for the terms.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from hashlib import blake2b
from typing import NamedTuple

from paxos.net.handshake import Welcome

_ITEM_PATTERN = re.compile(r"(?:^| )replaces=([0-9]{1,19}):(\S+)")
_UPSTREAM_PATTERN = re.compile(r"(?:^| )upstream=(\S+)")


class Succession(NamedTuple):
    """A cluster's place in its line.

    Attributes:
        line: The IDs of some clusters that it replaces, oldest first, and then its own.
        created_at: Orders the clusters of a line.
    """

    line: tuple[str, ...]
    created_at: int = 0

    def replaces(self, other: Succession) -> bool:
        """Whether this is a later cluster of the same line, so that ``other`` must retire."""
        return self.created_at > other.created_at and not set(self.line).isdisjoint(other.line)


def encode_succession(predecessors: Sequence[str], created_at: int) -> str:
    """Return the item for a cluster that replaces ``predecessors``, or "" if there are none."""
    # The settings have a size limit. The first ID is enough for a client that missed any restores.
    ends = dict.fromkeys([*predecessors[:1], *predecessors[-1:]])
    return f"replaces={created_at}:{','.join(ends)}" if ends else ""


def encode_edge_succession(site: str, upstream: Succession, started_at: int) -> str:
    """Return the item for an edge, or "" if it does not know its upstream yet.

    An edge on an empty directory cannot name the one before it. So the edges of one site and one
    upstream line share a made-up predecessor, and the one that started last replaces the others.
    """
    if not upstream.line[0]:
        return ""
    name = f"{upstream.line[0]}/{site}".encode(errors="surrogatepass")
    return encode_succession([blake2b(name, digest_size=16).hexdigest()], started_at)


def encode_upstream(cluster: str) -> str:
    """Return an edge's second item, which names the cluster to which it forwards requests."""
    return f"upstream={cluster}" if cluster else ""


def read_upstream(welcome: Welcome) -> str:
    """Return the ID of the cluster to which an edge forwards requests, or ""."""
    match = _UPSTREAM_PATTERN.search(welcome.settings)
    return match[1] if match else ""


def read_succession(welcome: Welcome) -> Succession:
    """Return what a node says about its cluster. A malformed item proves nothing."""
    if match := _ITEM_PATTERN.search(welcome.settings):
        return Succession((*match[2].split(","), welcome.cluster), int(match[1]))
    return Succession((welcome.cluster,))
