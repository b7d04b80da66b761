"""The owner record in a cluster's archive, and the keys to it that a node stores.

The record is the JSON file ``owner``. It has the ``key`` that a writer must hold, the first slot
that should be restorable, the known corrupt files and gaps, the points in ``PAXOS_RESTORE`` that
nodes have ignored, and the fingerprints of the cluster's ``secrets``. It changes by conditional
puts, or in a directory, under ``owner.lock``.
"""

from __future__ import annotations

import json
from typing import NamedTuple

from paxos.archive.errors import HistoryCorrupt
from paxos.core.ids import Slot

OWNER_KEY = "owner"

KEYS_MAX = 128
"""The keys that a node remembers: more than its peers can announce at once."""

RINGS_MAX = 8
"""The pairs of archive and place that a node remembers, in case it returns to one."""

Gap = tuple[int, int]
"""The calendar times, in microseconds, between which nothing can be restored."""


class OwnerRecord(NamedTuple):
    """Who may write a cluster's archive, and what is known to be wrong with it.

    Attributes:
        key: A random number. It is no secret: it tells the cluster from its copies.
        is_fenced: Whether only nodes that hold the key may write.
        first_slot: The first slot that should be restorable, or 0 if none has been yet.
        since: The time of that slot.
        corrupt: The keys of the files that have failed verification.
        gaps: The gaps that the last audit found, except the accepted ones.
        accepted_gaps: The gaps that an operator has accepted.
        ignored_restores: The ``RestoreRequest.key`` of each setting that a node with data has had.
        secrets: The public fingerprints of the secrets that the cluster holds now, if it has any.
    """

    key: int
    is_fenced: bool = True
    first_slot: Slot = 0
    since: int = 0
    corrupt: tuple[str, ...] = ()
    gaps: tuple[Gap, ...] = ()
    accepted_gaps: tuple[Gap, ...] = ()
    ignored_restores: tuple[str, ...] = ()
    secrets: tuple[str, ...] = ()


def encode_owner(record: OwnerRecord) -> bytes:
    """Return the contents of an owner record."""
    return json.dumps(record._asdict()).encode() + b"\n"


def decode_owner(data: bytes) -> OwnerRecord:
    """Parse an owner record. Fields of later releases are ignored.

    Raises:
        HistoryCorrupt: It is malformed.
    """
    try:
        fields = json.loads(data)
        if not 0 < (key := int(fields["key"])) < 2**63:
            raise ValueError(key)
        return OwnerRecord(
            key,
            is_fenced=bool(fields["is_fenced"]),
            first_slot=int(fields["first_slot"]),
            since=int(fields["since"]),
            corrupt=tuple(map(str, fields["corrupt"])),
            gaps=tuple((int(start), int(end)) for start, end in fields["gaps"]),
            accepted_gaps=tuple((int(start), int(end)) for start, end in fields["accepted_gaps"]),
            ignored_restores=tuple(map(str, fields.get("ignored_restores", ()))),
            secrets=tuple(map(str, fields.get("secrets", ()))),
        )
    except (KeyError, TypeError, ValueError, OverflowError, RecursionError) as error:
        raise HistoryCorrupt("its owner record is corrupt") from error


class KeyRing:
    """The keys that a data directory holds for one archive, at the place where it runs now.

    Args:
        text: The stored ``text``, or "".
        location: The archive's location.
        place: A text that differs between the directory and a copy of it.

    Attributes:
        is_holder: Whether one of the keys has been in the archive's owner record.
        current: The key that this process last read in that record, or 0. It is never dropped,
            however many keys the node proposes in vain while puts fail.
    """

    def __init__(self, text: str, location: str, place: str) -> None:
        rings = _decode_rings(text)
        self._name = (location, place)
        self.is_holder, self._keys = rings.pop(self._name, (False, []))  # oldest key first
        self.current = 0
        self._was_holder_elsewhere = any(
            is_holder for (archive, _), (is_holder, _) in rings.items() if archive == location
        )
        self._others = [[*name, *ring] for name, ring in rings.items()][1 - RINGS_MAX :]

    def __contains__(self, key: int) -> bool:
        return key in self._keys

    @property
    def is_established(self) -> bool:
        """Whether the archive is known to have had an owner record."""
        return self.is_holder or self._was_holder_elsewhere

    def add(self, key: int) -> None:
        """Remember a key. 0 is none."""
        if key and key not in self._keys:
            keys = [*self._keys, key]  # a new list, because another thread may be reading ``text``
            if len(keys) > KEYS_MAX:
                keys.remove(next(each for each in keys if each != self.current))
            self._keys = keys

    @property
    def text(self) -> str:
        """What to store."""
        return json.dumps([*self._others, [*self._name, self.is_holder, self._keys]])


def _decode_rings(text: str) -> dict[tuple[str, str], tuple[bool, list[int]]]:
    """Return ``is_holder`` and the keys, for each pair of archive and place."""
    try:
        return {
            (location, place): (bool(is_holder), list(map(int, keys)))
            for location, place, is_holder, keys in json.loads(text)
        }
    except TypeError, ValueError, OverflowError, RecursionError:
        return {}  # the node needs the key from a peer or an operator, as a copy does
