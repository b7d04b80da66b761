"""Detection of a data directory that was rolled back to an older copy.

Each batch is identified by its sequence number and by the random ID of the location, such as a
segment, that it was written to. A restored copy reuses sequence numbers under a new ID. If a peer
remembers a sequence number and ID that this log does not contain, the log has lost durable writes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple, Protocol, runtime_checkable

from paxos.core.messages import NO_LOG_END, LogEnd
from paxos.storage.base import DataDamaged

PLACES_MAX = 10_000
"""Maximum number of locations remembered. This covers 160 GB of default-size segments."""


class WentBack(DataDamaged):
    """The log lacks data that was once durable: it is an older copy, or the disk lost writes."""


@runtime_checkable
class DetectsRollback(Protocol):
    """An optional interface for storage back ends that can detect a rollback."""

    @property
    def log_end(self) -> LogEnd:
        """The last durable batch. Read only while no sync is in flight."""

    def lacks(self, end: LogEnd) -> bool:
        """Return whether a batch that was once durable in this log is missing.

        Batches that were compacted before the log was opened, or that are corrupt, are not reported
        as missing. Safe to call at any time, including concurrently with writes.
        """


class Place(NamedTuple):
    """A location that stores consecutive batches, up to the first batch of the next location.

    Attributes:
        first: The sequence number of its first batch.
        id: A random ID, generated when the location was created.
        also: IDs of earlier locations that also stored the first batch, since a run may start by
            rewriting it. None if they can no longer be determined.
    """

    first: int
    id: bytes
    also: frozenset[bytes] | None = frozenset()


class Past:
    """The locations of a log's batches, oldest first. The last one is being written.

    One thread may modify it while others read it.
    """

    __slots__ = ("places",)

    def __init__(self, places: Iterable[Place] = ()) -> None:
        self.places = tuple(places)

    def enter(self, place: Place) -> None:
        """Record that new batches are written to this location.

        Compacted locations are remembered until the process exits, so a restored copy is detected
        even after it has written many new batches.
        """
        older = [each for each in self.places if each.first < place.first]
        self.places = (*older[1 - PLACES_MAX :], place)

    def end(self, batch: int) -> LogEnd:
        """Return the end of a log whose last batch is ``batch``."""
        place = _place_of(self.places, batch)
        return NO_LOG_END if place is None or not batch else LogEnd(batch, place.id)

    def lacks(self, end: LogEnd) -> bool:
        """See ``DetectsRollback``."""
        place = _place_of(self.places, end.batch)
        if place is None or end.place == place.id:
            return False
        if end.batch > place.first:
            return True
        return place.also is not None and end.place not in place.also


def _place_of(places: tuple[Place, ...], batch: int) -> Place | None:
    if places and places[-1].first <= batch:
        return places[-1]  # fast path: called for every write
    return next((place for place in reversed(places) if place.first <= batch), None)


KnowsItsPast = DetectsRollback
"""The name of ``DetectsRollback`` in release 0.3.0."""
