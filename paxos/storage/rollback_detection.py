"""Where each batch of a log stands, so that a log can be told from an older copy of itself.

Owns one question: was this batch, which the log once held durably, lost? Batches are numbered, and
each stands in a place with a random id. A copy that is put back goes on with the same numbers, in
another place. It must never know a file, or a peer: whoever asks was told by one.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple, Protocol, runtime_checkable

from paxos.core.messages import NO_LOG_END, LogEnd
from paxos.storage.base import DataDamaged

PLACES_MAX = 10_000
"""Places that are known: those of 160 GB of segments."""


class WentBack(DataDamaged):
    """The log lacks what it once held durably: it is an older copy, or its disk lost writes."""


@runtime_checkable
class DetectsRollback(Protocol):
    """A storage that can tell an older copy of itself. One that cannot is served as well."""

    @property
    def log_end(self) -> LogEnd:
        """The last durable batch. Asked while no sync is under way."""

    def lacks(self, end: LogEnd) -> bool:
        """Whether a batch that this very log once held durably is not in it.

        What had left the log when it was opened, or is damaged, says nothing. Safe to call at any
        time, beside writes too.
        """


class Place(NamedTuple):
    """What batches stand in, one after another, until the next place begins.

    Attributes:
        first: The number of the first batch in it.
        id: Drawn at random when it was made.
        also: Ids of earlier places that held the first batch too: a run may begin by repeating it.
            None if nobody can say any more.
    """

    first: int
    id: bytes
    also: frozenset[bytes] | None = frozenset()


class Past:
    """The places of a log, the oldest first. The last one is being written.

    One thread may change it while others ask.
    """

    __slots__ = ("places",)

    def __init__(self, places: Iterable[Place] = ()) -> None:
        self.places = tuple(places)

    def enter(self, place: Place) -> None:
        """Batches stand in this place from now on.

        Places whose batches have left the log stay known for as long as a run lasts: a copy that
        has written much since it was put back is told from the original all the same.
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
        return places[-1]  # asked with every write
    return next((place for place in reversed(places) if place.first <= batch), None)


KnowsItsPast = DetectsRollback
"""The name of ``DetectsRollback`` in release 0.3.0."""
