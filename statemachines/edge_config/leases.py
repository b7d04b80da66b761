"""The lease table of the configuration store: expiry times, attached keys and snapshot records.

The table does not delete keys. The state machine polls the table for expired leases and deletes
their keys. A key is attached to at most one lease.

Lease IDs come from a counter and are never reused, so a native client whose lease has ended cannot
renew another's. ``KvClient`` may choose an ID. If the counter has already passed that ID, native
requests treat the lease as ended.

A lease that ``KvClient`` granted is *outage-proof*. While one exists, the table asks for a tick
every ``TICK``. A timer that fires more than ``LATE`` after it was due shows that the cluster had no
leader, and every such lease then gets its full TTL again. After ``RESTARTS_MAX`` outages without a
renewal, a lease is only extended by the delay, so it still ends if every tick is late.

All times are elapsed time (``Stamp.time``), so changing a wall clock cannot make a lease expire
early or late.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator
from itertools import chain
from typing import Final, NamedTuple

from paxos.core.state_machine import CommandFailed
from statemachines.common.fields import Fields
from statemachines.edge_config.format import EdgeConfigLimits

# Replicated state depends on these four values.
TICK: Final = 500_000
LATE: Final = 500_000
RESTARTS_MAX: Final = 3
_SKIPPED_MAX = 2**20  # the counter jumps past a chosen ID that is at most this far ahead

_TICK_RECORD = "tick"
_OUTAGE_PROOF_RECORD = "outage-proof"
_RECORD_FIELDS_MAX = 4
_STALE_ENDS_MAX = 64


class Lease(NamedTuple):
    """One lease.

    Attributes:
        length: Its time to live after each renewal, in microseconds.
        ends: When it expires.
        owner: The name of the client that created it. Empty if, at that time, the cluster had no
            ACLs or was below feature level ``FEATURE_OWNERS``.
    """

    length: int
    ends: int
    owner: str = ""


class Leases:
    """The leases of one state machine. This is replicated state.

    Attributes:
        given: The value of the ID counter.
        lease_of: The lease that each key is attached to. Change it only with ``tie`` and ``untie``.
        ends: A heap of ``(expiry time, lease ID)`` with at least one entry per lease. Renewals do
            not update it, so an entry may be too early, but never too late. ``due`` corrects the
            top entry before using it.
    """

    def __init__(self) -> None:
        self.given = 0
        self.lease_of: dict[str, int] = {}
        self._leases: dict[int, Lease] = {}
        self._keys: dict[int, set[str]] = {}
        self._guests: set[str] = set()  # keys last written by a user who does not own their lease
        self.ends: list[tuple[int, int]] = []
        self._outages: dict[int, int] = {}  # per outage-proof lease: outages since its renewal
        self._reused: set[int] = set()  # chosen IDs that the counter had passed
        self._tick_at = 0

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, lease: int) -> bool:
        return lease in self._leases

    def __iter__(self) -> Iterator[int]:
        return iter(self._leases)

    def native(self, lease: int) -> int:
        """Return the ID if a native request may use that lease, or else 0, which no lease has."""
        return lease if lease in self._leases and lease not in self._reused else 0

    def get(self, lease: int) -> Lease | None:
        """Return a lease, or None if it has ended or never existed."""
        return self._leases.get(lease)

    def owner(self, lease: int) -> str:
        """Return the owner of a lease; empty if it has none, or has ended."""
        found = self._leases.get(lease)
        return "" if found is None else found.owner

    def keys(self, lease: int) -> list[str]:
        """Return the keys attached to a lease, sorted."""
        return sorted(self._keys.get(lease, ()))

    def own_keys(self, lease: int) -> list[str]:
        """Return a lease's keys, except those that a user other than its owner wrote last."""
        return [key for key in self.keys(lease) if key not in self._guests]

    def count(self, lease: int) -> int:
        """Return the number of keys attached to a lease."""
        return len(self._keys.get(lease, ()))

    def due(self) -> int | None:
        """Return the earliest expiry time, or None if there are no leases."""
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

    def timer(self) -> int | None:
        """Return the time of the next expiry or tick, or None if there are no leases."""
        due = self.due()
        return min(due, self._tick_at) if due is not None and self._outages else due

    def tick(self, now: int) -> None:
        """Extend the outage-proof leases if the timer fires late. Call this before ``over``."""
        if not self._outages or (timer := self.timer()) is None or timer > now:
            return
        self._tick_at = now + TICK
        if now - timer <= LATE:
            return
        for number, outages in self._outages.items():
            length, ends, owner = self._leases[number]
            left = length if outages < RESTARTS_MAX else min(length, ends - timer)
            self._leases[number] = Lease(length, now + left, owner)
            self._outages[number] = min(outages + 1, RESTARTS_MAX)

    def over(self, now: int) -> int | None:
        """Return the ID of the lease that expired first, or None if none has expired by ``now``.

        The same lease is returned until it is removed with ``end``.
        """
        due = self.due()
        return None if due is None or due > now else self.ends[0][1]

    def check_grant(self, length: int, limits: EdgeConfigLimits) -> None:
        """Raise ``CommandFailed`` if a new lease with this TTL would exceed a limit."""
        if length > limits.lease_length_max:
            seconds = limits.lease_length_max // 1_000_000
            raise CommandFailed(f"lease too long: the limit is {seconds} seconds")
        if len(self._leases) >= limits.leases_max:
            raise CommandFailed(f"too many leases: the limit is {limits.leases_max}")

    def grant(self, length: int, now: int, owner: str = "") -> int:
        """Create a lease and return its ID."""
        self.given += 1
        while self.given in self._leases:
            self.given += 1
        self._begin(self.given, Lease(length, now + length, owner))
        return self.given

    def grant_outage_proof(self, length: int, now: int, owner: str, chosen: int) -> int:
        """Create an outage-proof lease and return its ID. ``chosen`` is a free ID, or 0 for any."""
        if not self._outages:
            self._tick_at = now + TICK
        if chosen:
            self._begin(chosen, Lease(length, now + length, owner))
            if 0 < chosen <= self.given:
                self._reused.add(chosen)
            elif self.given < chosen <= self.given + _SKIPPED_MAX:
                self.given = chosen
        number = chosen or self.grant(length, now, owner)
        self._outages[number] = 0
        return number

    def renew(self, lease: int, now: int) -> None:
        """Restart a lease's TTL from ``now``."""
        length, _, owner = self._leases[lease]
        self._leases[lease] = Lease(length, now + length, owner)
        if lease in self._outages:
            self._outages[lease] = 0

    def end(self, lease: int) -> None:
        """Remove a lease and detach its keys."""
        del self._leases[lease]
        if lease in self._outages:
            del self._outages[lease]
            self._reused.discard(lease)
        for key in self._keys.pop(lease, ()):
            del self.lease_of[key]
            self._guests.discard(key)
        if len(self.ends) > 2 * len(self._leases) + _STALE_ENDS_MAX:
            # ``due`` drops only the top entry, so those of revoked leases would pile up behind it.
            self.ends = sorted((each.ends, number) for number, each in self._leases.items())

    def tie(self, key: str, lease: int, caller: str = "") -> None:
        """Attach a key to a lease on behalf of ``caller``, replacing the key's old lease."""
        self.untie(key)
        if caller and self._leases[lease].owner not in ("", caller):
            self._guests.add(key)
        self.lease_of[key] = lease
        self._keys.setdefault(lease, set()).add(key)

    def untie(self, key: str) -> None:
        """Detach a key from its lease, if it has one."""
        lease = self.lease_of.pop(key, None)
        if lease is not None:
            self._keys[lease].remove(key)
            self._guests.discard(key)

    # --- snapshots --------------------------------------------------------------------------------

    def records(self) -> Iterator[Fields]:
        """Return a point-in-time copy of the table as snapshot records.

        There are no records if no lease was ever created.
        """
        return chain(
            _records(self.given, dict(self._leases), dict(self.lease_of), set(self._guests)),
            _outage_records(self._tick_at, dict(self._outages), set(self._reused)),
        )

    @staticmethod
    def is_record(record: Fields) -> bool:
        """Return whether a snapshot record is short enough to belong to the lease table."""
        return len(record) <= _RECORD_FIELDS_MAX

    def restore(self, record: Fields) -> None:
        """Load one snapshot record. Raise ValueError or TypeError if it is invalid."""
        first, *rest = record
        if not rest:
            self.given = first
        elif type(first) is int:
            self._begin(first, Lease(*rest))
        elif len(record) == _RECORD_FIELDS_MAX:
            self._restore_outages(*record)
        else:
            lease, *is_guest = rest
            if lease not in self._leases:
                raise ValueError(f"a key is attached to lease {lease}, which does not exist")
            self.tie(first, lease)
            if is_guest:
                self._guests.add(first)

    def _restore_outages(self, name: str, number: int, outages: int, is_reused: bool) -> None:
        if name == _TICK_RECORD:
            self._tick_at = number
        elif name == _OUTAGE_PROOF_RECORD and number in self._leases:
            self._outages[number] = outages
            if is_reused:
                self._reused.add(number)
        else:
            raise ValueError(f"unknown record {name!r} for lease {number}")

    def _begin(self, number: int, lease: Lease) -> None:
        self._leases[number] = lease
        heapq.heappush(self.ends, (lease.ends, number))


def _records(
    given: int, leases: dict[int, Lease], lease_of: dict[str, int], guests: set[str]
) -> Iterator[Fields]:
    # Omit an empty owner, and omit the flag for a key that an administrator attached unless it is
    # set. The bytes then match the snapshots of older releases.
    if given:
        yield (given,)
    for number, lease in leases.items():
        yield (number, *lease) if lease.owner else (number, lease.length, lease.ends)
    # Sort the keys, because equal tables may have different insertion orders.
    for key, number in sorted(lease_of.items()):
        yield (key, number, True) if key in guests else (key, number)


def _outage_records(tick_at: int, outages: dict[int, int], reused: set[int]) -> Iterator[Fields]:
    # These records have four fields, which distinguishes their names from attached keys.
    if outages:
        yield _TICK_RECORD, tick_at, None, None
    for number, count in outages.items():
        yield _OUTAGE_PROOF_RECORD, number, count, number in reused
