"""Snapshot types: the replicated state at one slot, and the configurations of later slots.

``paxos.codec.snapshot`` defines the encoding. Equal states at equal slots encode to identical bytes
on every replica, so a download can resume from another peer. The one exception is the text of
cached errors; see ``paxos.core.serving.divergence.snapshot_digests``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from paxos.core.config import Governing
from paxos.core.ids import Slot

SESSIONS_SECTION = ""
"""The name of the session table's snapshot section. No state machine may use it."""


class SnapshotPart(NamedTuple):
    """A chunk of one snapshot section, such as the session table or a state machine."""

    section: str
    chunk: bytes


class SnapshotHead(NamedTuple):
    """The metadata at the start of a snapshot. All of it is replicated state.

    Attributes:
        through: The last slot that the snapshot reflects.
        time: Replicated time, in microseconds.
        log_bytes: The size of all values so far. See ``Executor.log_bytes``.
        results_digest: The digest of all results so far. See ``Executor.results_digest``.
        governing: The configurations of the alpha slots above ``through``, with their first slots.
        calendar: The wall-clock time at ``time``, or None if no timestamp has included one yet.
    """

    through: Slot
    time: int
    log_bytes: int
    results_digest: bytes
    governing: tuple[Governing, ...]
    calendar: int | None = None


class SnapshotCache(NamedTuple):
    """Data that state machines derive from a snapshot, such as indexes, to restore it faster.

    It is local to one node, and may be lost at any time.

    Attributes:
        unsaved: The chunks that the node should store, by state machine. A restore adds to it.
        read: Returns the chunks that were stored for a state machine, or only the first ones.
    """

    unsaved: dict[str, Iterable[bytes]]
    read: Callable[[str], Iterable[bytes]] | None = None


class Snapshot(NamedTuple):
    """A snapshot that is in memory or is being streamed from or to disk.

    Call ``parts`` once per read. It yields the sections sorted by name, so the session table comes
    first.
    """

    head: SnapshotHead
    parts: Callable[[], Iterable[SnapshotPart]]
    cache: SnapshotCache | None = None
