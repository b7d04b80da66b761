"""The owner record in a cluster's archive, and the keys to it that a node stores."""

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
    """

    key: int
    is_fenced: bool = True
    first_slot: Slot = 0
    since: int = 0
    corrupt: tuple[str, ...] = ()
    gaps: tuple[Gap, ...] = ()
    accepted_gaps: tuple[Gap, ...] = ()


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
        key, is_fenced, slot, since, corrupt, *gaps = (fields[n] for n in OwnerRecord._fields)
        found, accepted = (tuple((int(a), int(b)) for a, b in each) for each in gaps)
        if not 0 < int(key) < 2**63:
            raise ValueError(key)
        names = tuple(map(str, corrupt))
        return OwnerRecord(int(key), bool(is_fenced), int(slot), int(since), names, found, accepted)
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
    """

    def __init__(self, text: str, location: str, place: str) -> None:
        self._name = (location, place)
        try:
            rings = {(a, p): (bool(e), [*map(int, keys)]) for a, p, e, keys in json.loads(text)}
        except (TypeError, ValueError, OverflowError, RecursionError):
            rings = {}  # the node needs the key from a peer or an operator, as a copy does
        self.is_holder, self._keys = rings.pop(self._name, (False, []))
        self._was_holder = any(held for (a, _), (held, _) in rings.items() if a == location)
        self._others = [[*name, *ring] for name, ring in rings.items()][1 - RINGS_MAX :]

    def __contains__(self, key: int) -> bool:
        return key in self._keys

    @property
    def is_established(self) -> bool:
        """Whether the archive is known to have had an owner record."""
        return self.is_holder or self._was_holder

    def add(self, key: int) -> None:
        """Remember a key. 0 is none."""
        if key and key not in self._keys:
            self._keys = [*self._keys[1 - KEYS_MAX :], key]

    @property
    def text(self) -> str:
        """What to store."""
        return json.dumps([*self._others, [*self._name, self.is_holder, self._keys]])
