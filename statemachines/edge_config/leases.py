"""Leases of the edge configuration: which there are, until when, and which keys hang on them.

It owns the table and its records in a snapshot. It never deletes a key and knows no revision: the
state machine asks what has ended, and deletes. It guards that a key hangs on one lease at most, and
that the number of a lease is never given twice.

All times are elapsed time (``Stamp.time``): whatever is done to anybody's clock, no lease ends
early or late for it.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from typing import NamedTuple

from statemachines.common.fields import Fields

_RECORD_FIELDS_MAX = 4


class Lease(NamedTuple):
    """One lease.

    Attributes:
        length: Its time to live after each renewal, in microseconds.
        ends: When it expires.
        owner: The name of the client that created it. Empty if the cluster had no ACLs then, or
            was below ``FEATURE_OWNERS``.
    """

    length: int
    ends: int
    owner: str = ""


class Leases:
    """The leases of one state machine. Replicated.

    Attributes:
        given: The highest number that a lease was ever given.
        lease_of: By key, the lease that it hangs on. Read it; ``tie`` and ``untie`` change it.
        ends: One entry for each lease at least, with an end that it had at some time. None is later
            than the true one, so ``due`` looks at the first again before it counts.
    """

    def __init__(self) -> None:
        self.given = 0
        self.lease_of: dict[str, int] = {}
        self._leases: dict[int, Lease] = {}
        self._keys: dict[int, set[str]] = {}
        self._guests: set[str] = set()  # keys that an administrator attached to another's lease
        self.ends: list[tuple[int, int]] = []

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, lease: int) -> bool:
        return lease in self._leases

    def get(self, lease: int) -> Lease | None:
        """Return a lease, or None if it has ended or never was."""
        return self._leases.get(lease)

    def owner(self, lease: int) -> str:
        """Return the owner of a lease; empty if it has none, or has ended."""
        found = self._leases.get(lease)
        return "" if found is None else found.owner

    def keys(self, lease: int) -> list[str]:
        """Return the keys that hang on a lease, in order."""
        return sorted(self._keys.get(lease, ()))

    def own_keys(self, lease: int) -> list[str]:
        """Return ``keys`` without those that an administrator attached to another user's lease."""
        return [key for key in self.keys(lease) if key not in self._guests]

    def count(self, lease: int) -> int:
        """Return how many keys hang on a lease."""
        return len(self._keys.get(lease, ()))

    def due(self) -> int | None:
        """Return when the first lease ends, or None if there is none."""
        ends = self.ends
        while ends:
            end, lease = ends[0]
            present = self._leases.get(lease)
            if present is None:
                heapq.heappop(ends)
            elif present.ends != end:
                heapq.heapreplace(ends, (present.ends, lease))
            else:
                return end
        return None

    def over(self, now: int) -> int | None:
        """Return the lease that ended first, if any has by ``now``: end it, and ask again."""
        due = self.due()
        return None if due is None or due > now else self.ends[0][1]

    def grant(self, length: int, now: int, owner: str = "") -> int:
        """Begin a lease; return its number."""
        self.given += 1
        self._begin(self.given, Lease(length, now + length, owner))
        return self.given

    def renew(self, lease: int, now: int) -> None:
        """Let a lease live on, for its length from now."""
        length, _, owner = self._leases[lease]
        self._leases[lease] = Lease(length, now + length, owner)

    def end(self, lease: int) -> None:
        """Forget a lease and what hung on it."""
        del self._leases[lease]
        for key in self._keys.pop(lease, ()):
            del self.lease_of[key]
            self._guests.discard(key)

    def tie(self, key: str, lease: int, caller: str = "") -> None:
        """Attach a key to a lease on behalf of ``caller``, and detach it from any other."""
        self.untie(key)
        if caller and self._leases[lease].owner not in ("", caller):
            self._guests.add(key)
        self.lease_of[key] = lease
        self._keys.setdefault(lease, set()).add(key)

    def untie(self, key: str) -> None:
        """Let a key hang on no lease."""
        lease = self.lease_of.pop(key, None)
        if lease is not None:
            self._keys[lease].remove(key)
            self._guests.discard(key)

    # --- snapshots --------------------------------------------------------------------------------

    def records(self) -> Iterator[Fields]:
        """Return the table as records, as it is at this call; none if there never was a lease."""
        return _records(self.given, dict(self._leases), dict(self.lease_of), set(self._guests))

    @staticmethod
    def is_record(record: Fields) -> bool:
        """Whether a record is one of ``records``, by its length."""
        return len(record) <= _RECORD_FIELDS_MAX

    def restore(self, record: Fields) -> None:
        """Take the next record of ``records``. Raises ValueError or TypeError on any other."""
        first, *rest = record
        if not rest:
            self.given = first
        elif type(first) is int:
            self._begin(first, Lease(*rest))
        else:
            lease, *is_guest = rest
            if lease not in self._leases:
                raise ValueError(f"a key is attached to lease {lease}, which does not exist")
            self.tie(first, lease)
            if is_guest:
                self._guests.add(first)

    def _begin(self, number: int, lease: Lease) -> None:
        self._leases[number] = lease
        heapq.heappush(self.ends, (lease.ends, number))


def _records(
    given: int, leases: dict[int, Lease], lease_of: dict[str, int], guests: set[str]
) -> Iterator[Fields]:
    # Owners and guests are written only where they exist: older releases must write equal bytes.
    if given:
        yield (given,)
    for number, lease in leases.items():
        yield (number, *lease) if lease.owner else (number, lease.length, lease.ends)
    # In order of the keys: two tables that are equal may have come by them in another order.
    for key, number in sorted(lease_of.items()):
        yield (key, number, True) if key in guests else (key, number)
