"""The lineage of clusters: what a restored cluster came from, and which clusters it replaces.

A restored or recovered cluster is a *successor* if it takes over a URL of its origin, because the
same clients then reach it. Otherwise it is a *copy*, such as a staging cluster. A *line* is a
cluster with its successors, of which only the latest may serve. Each copy starts a line of its own.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from paxos.core.ids import Slot
from paxos.net.urls import address


@dataclass(frozen=True, slots=True)
class Origin:
    """The ``[origin]`` table of a restored or recovered cluster. ``KEYS`` describes the fields."""

    cluster: str
    slot: Slot
    urls: tuple[str, ...]
    is_successor: bool
    created_at: int
    line: tuple[str, ...]
    root: str
    points: tuple[str, ...] = ()


class Lineage(NamedTuple):
    """A cluster's ID, and its origin unless it started empty."""

    cluster: str
    origin: Origin | None = None

    @property
    def line(self) -> tuple[str, ...]:
        """The IDs of the clusters that it replaces, followed by its own."""
        origin = self.origin
        return (*(origin.line if origin and origin.is_successor else ()), self.cluster)

    @property
    def root(self) -> str:
        """The ID of the ancestor that started empty."""
        return self.origin.root if self.origin else self.cluster

    @property
    def is_copy(self) -> bool:
        """Whether its line began as a copy."""
        return self.root not in self.line

    @property
    def rank(self) -> tuple[int, str]:
        """Orders clusters by creation. An ancestor is always earlier, whatever the clocks said."""
        return self.origin.created_at if self.origin else 0, self.cluster

    def shares_line_with(self, other: Lineage) -> bool:
        """Whether both are the same cluster, or one replaces the other."""
        return not set(self.line).isdisjoint(other.line)

    def is_related_to(self, other: Lineage) -> bool:
        """Whether both have data of one cluster."""
        return not {self.root, *self.line}.isdisjoint({other.root, *other.line})

    def yields_to(self, other: Lineage) -> bool:
        """Of two related clusters that meet, this is true for exactly one, which must stop."""
        if self.shares_line_with(other):
            return self.rank < other.rank
        return (self.is_copy, self.rank) > (other.is_copy, other.rank)

    def describe_origin(self) -> str:
        """Return what the cluster came from, such as "a copy restored from ID at slot 7"."""
        if self.origin is None:
            return "started empty"
        kind = "a successor" if self.origin.is_successor else "a copy"
        return f"{kind}, restored from {self.origin.cluster} at slot {self.origin.slot}"


def derive_origin(
    parent: Lineage,
    slot: Slot,
    *,
    old_urls: Iterable[str],
    new_urls: Iterable[str],
    now_us: int,
    line: Iterable[Lineage] = (),
    point: str = "",
) -> Origin:
    """Return the origin of a cluster that starts from the state of ``parent`` at ``slot``.

    Args:
        parent: The cluster that had the state.
        slot: The last slot in the state.
        old_urls: The URLs of the parent's line.
        new_urls: The URLs of the new cluster.
        now_us: The wall-clock time.
        line: Other known clusters of the parent's line, such as a restore that is being redone.
        point: The time or slot that the operator asked for, if any.
    """
    known = sorted({parent, *line}, key=lambda each: each.rank)
    urls = {address(url): url for url in old_urls if url}
    points = [each for member in known if member.origin for each in member.origin.points]
    return Origin(
        parent.cluster,
        slot,
        tuple(sorted(urls.values())),
        is_successor=any(address(url) in urls for url in new_urls),
        created_at=max(now_us, known[-1].rank[0] + 1),
        line=tuple(dict.fromkeys(each for member in known for each in member.line)),
        root=parent.root,
        points=tuple(dict.fromkeys(filter(None, [*points, point]))),
    )
