"""The lease table of the configuration store: expiry times, attached keys and snapshot records.

The table does not delete keys. The state machine polls the table for expired leases and deletes
their keys. A key is attached to at most one lease.

Lease IDs come from a counter and are never reused, so a native client whose lease has ended cannot
renew another's. ``KvClient`` may choose an ID. If the counter has already passed that ID, native
requests treat the lease as ended.

A lease that ``KvClient`` granted is *outage-proof*. While one exists, the table asks for a tick
every ``TICK_INTERVAL_US``. A timer that fires more than ``TICK_DELAY_US_MAX`` after it was due
shows that the cluster had no leader, and every such lease then gets its full TTL again. After
``TTL_RESETS_MAX`` outages without a renewal, a lease is only extended by the delay, so it still
ends if every tick is late.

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
TICK_INTERVAL_US: Final = 500_000
TICK_DELAY_US_MAX: Final = 500_000
TTL_RESETS_MAX: Final = 3
_ID_SKIP_MAX = 2**20  # the counter jumps past a chosen ID that is at most this far ahead

_TICK_RECORD_TAG = "tick"
_OUTAGE_RECORD_TAG = "outage-proof"
_RECORD_FIELDS_MAX = 4
_STALE_EXPIRIES_MAX = 64


class Lease(NamedTuple):
    """One lease.

    Attributes:
        ttl: Its time to live after each renewal, in microseconds.
        expires_at: When it expires.
        owner: The name of the client that created it. Empty if, at that time, the cluster had no
            ACLs or was below feature level 5.
    """

    ttl: int
    expires_at: int
    owner: str = ""


class LeaseTable:
    """The leases of one state machine. This is replicated state.

    Attributes:
        last_id: The value of the ID counter.
        lease_by_key: The lease that each key is attached to. Change it only with ``attach`` and
            ``detach``.
        expiry_heap: A heap of ``(expiry time, lease ID)`` with at least one entry per lease.
            Renewals do not update it, so an entry may be too early, but never too late. ``due``
            corrects the top entry before using it.
    """

    def __init__(self) -> None:
        self.last_id = 0
        self.lease_by_key: dict[str, int] = {}
        self._leases: dict[int, Lease] = {}
        self._keys_by_lease: dict[int, set[str]] = {}
        # Keys last written by a user who does not own their lease.
        self._non_owner_keys: set[str] = set()
        self.expiry_heap: list[tuple[int, int]] = []
        # Per outage-proof lease: outages since its renewal.
        self._outage_counts: dict[int, int] = {}
        self._reused_ids: set[int] = set()  # chosen IDs that the counter had passed
        self._next_tick_us = 0

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, lease: int) -> bool:
        return lease in self._leases

    def __iter__(self) -> Iterator[int]:
        return iter(self._leases)

    def native_id(self, lease: int) -> int:
        """Return the ID if a native request may use that lease, or else 0, which no lease has."""
        return lease if lease in self._leases and lease not in self._reused_ids else 0

    def get(self, lease: int) -> Lease | None:
        """Return a lease, or None if it has ended or never existed."""
        return self._leases.get(lease)

    def owner(self, lease: int) -> str:
        """Return the owner of a lease; empty if it has none, or has ended."""
        entry = self._leases.get(lease)
        return "" if entry is None else entry.owner

    def keys(self, lease: int) -> list[str]:
        """Return the keys attached to a lease, sorted."""
        return sorted(self._keys_by_lease.get(lease, ()))

    def owner_keys(self, lease: int) -> list[str]:
        """Return a lease's keys, except those that a user other than its owner wrote last."""
        return [key for key in self.keys(lease) if key not in self._non_owner_keys]

    def count(self, lease: int) -> int:
        """Return the number of keys attached to a lease."""
        return len(self._keys_by_lease.get(lease, ()))

    def due(self) -> int | None:
        """Return the earliest expiry time, or None if there are no leases."""
        expiry_heap = self.expiry_heap
        while expiry_heap:
            expires_at, lease = expiry_heap[0]
            current = self._leases.get(lease)
            if current is None:
                heapq.heappop(expiry_heap)
            elif current.expires_at != expires_at:
                heapq.heapreplace(expiry_heap, (current.expires_at, lease))
            else:
                return expires_at
        return None

    def next_timer_time(self) -> int | None:
        """Return the time of the next expiry or tick, or None if there are no leases."""
        due = self.due()
        return min(due, self._next_tick_us) if due is not None and self._outage_counts else due

    def tick(self, now: int) -> None:
        """Extend the outage-proof leases if the timer fires late. Precedes ``first_expired``."""
        if (
            not self._outage_counts
            or (next_timer_time := self.next_timer_time()) is None
            or next_timer_time > now
        ):
            return
        self._next_tick_us = now + TICK_INTERVAL_US
        if now - next_timer_time <= TICK_DELAY_US_MAX:
            return
        for lease_id, outage_counts in self._outage_counts.items():
            ttl, expires_at, owner = self._leases[lease_id]
            remaining = (
                ttl if outage_counts < TTL_RESETS_MAX else min(ttl, expires_at - next_timer_time)
            )
            self._leases[lease_id] = Lease(ttl, now + remaining, owner)
            self._outage_counts[lease_id] = min(outage_counts + 1, TTL_RESETS_MAX)

    def first_expired(self, now: int) -> int | None:
        """Return the ID of the lease that expired first, or None if none has expired by ``now``.

        The same lease is returned until it is removed with ``end``.
        """
        due = self.due()
        return None if due is None or due > now else self.expiry_heap[0][1]

    def check_grant(self, ttl: int, limits: EdgeConfigLimits) -> None:
        """Raise ``CommandFailed`` if a new lease with this TTL would exceed a limit."""
        if ttl > limits.lease_length_max:
            seconds = limits.lease_length_max // 1_000_000
            raise CommandFailed(f"lease too long: the limit is {seconds} seconds")
        if len(self._leases) >= limits.leases_max:
            raise CommandFailed(f"too many leases: the limit is {limits.leases_max}")

    def grant(self, ttl: int, now: int, owner: str = "") -> int:
        """Create a lease and return its ID."""
        self.last_id += 1
        while self.last_id in self._leases:
            self.last_id += 1
        self._insert(self.last_id, Lease(ttl, now + ttl, owner))
        return self.last_id

    def grant_outage_proof(self, ttl: int, now: int, owner: str, requested_id: int) -> int:
        """Create an outage-proof lease with a free ``requested_id`` (0: any). Return its ID."""
        if not self._outage_counts:
            self._next_tick_us = now + TICK_INTERVAL_US
        if requested_id:
            self._insert(requested_id, Lease(ttl, now + ttl, owner))
            if 0 < requested_id <= self.last_id:
                self._reused_ids.add(requested_id)
            elif self.last_id < requested_id <= self.last_id + _ID_SKIP_MAX:
                self.last_id = requested_id
        lease_id = requested_id or self.grant(ttl, now, owner)
        self._outage_counts[lease_id] = 0
        return lease_id

    def renew(self, lease: int, now: int) -> None:
        """Restart a lease's TTL from ``now``."""
        ttl, _, owner = self._leases[lease]
        self._leases[lease] = Lease(ttl, now + ttl, owner)
        if lease in self._outage_counts:
            self._outage_counts[lease] = 0

    def end(self, lease: int) -> None:
        """Remove a lease and detach its keys."""
        del self._leases[lease]
        if lease in self._outage_counts:
            del self._outage_counts[lease]
            self._reused_ids.discard(lease)
        for key in self._keys_by_lease.pop(lease, ()):
            del self.lease_by_key[key]
            self._non_owner_keys.discard(key)
        if len(self.expiry_heap) > 2 * len(self._leases) + _STALE_EXPIRIES_MAX:
            # ``due`` drops only the top entry, so those of revoked leases would pile up behind it.
            self.expiry_heap = sorted(
                (each.expires_at, lease_id) for lease_id, each in self._leases.items()
            )

    def attach(self, key: str, lease: int, caller: str = "") -> None:
        """Attach a key to a lease on behalf of ``caller``, replacing the key's old lease."""
        self.detach(key)
        if caller and self._leases[lease].owner not in ("", caller):
            self._non_owner_keys.add(key)
        self.lease_by_key[key] = lease
        self._keys_by_lease.setdefault(lease, set()).add(key)

    def detach(self, key: str) -> None:
        """Detach a key from its lease, if it has one."""
        lease = self.lease_by_key.pop(key, None)
        if lease is not None:
            self._keys_by_lease[lease].remove(key)
            self._non_owner_keys.discard(key)

    # --- snapshots --------------------------------------------------------------------------------

    def records(self) -> Iterator[Fields]:
        """Return a point-in-time copy of the table as snapshot records.

        There are no records if no lease was ever created.
        """
        return chain(
            _lease_records(
                self.last_id, dict(self._leases), dict(self.lease_by_key), set(self._non_owner_keys)
            ),
            _outage_records(self._next_tick_us, dict(self._outage_counts), set(self._reused_ids)),
        )

    @staticmethod
    def is_lease_record(record: Fields) -> bool:
        """Return whether a snapshot record is short enough to belong to the lease table."""
        return len(record) <= _RECORD_FIELDS_MAX

    def restore(self, record: Fields) -> None:
        """Load one snapshot record. Raise ValueError or TypeError if it is invalid."""
        first, *rest = record
        if not rest:
            self.last_id = first
        elif type(first) is int:
            self._insert(first, Lease(*rest))
        elif len(record) == _RECORD_FIELDS_MAX:
            self._restore_outage_count(*record)
        else:
            lease, *is_non_owner = rest
            if lease not in self._leases:
                raise ValueError(f"a key is attached to lease {lease}, which does not exist")
            self.attach(first, lease)
            if is_non_owner:
                self._non_owner_keys.add(first)

    def _restore_outage_count(
        self, name: str, lease_id: int, outage_count: int, is_reused_id: bool
    ) -> None:
        if name == _TICK_RECORD_TAG:
            self._next_tick_us = lease_id
        elif name == _OUTAGE_RECORD_TAG and lease_id in self._leases:
            self._outage_counts[lease_id] = outage_count
            if is_reused_id:
                self._reused_ids.add(lease_id)
        else:
            raise ValueError(f"unknown record {name!r} for lease {lease_id}")

    def _insert(self, lease_id: int, lease: Lease) -> None:
        self._leases[lease_id] = lease
        heapq.heappush(self.expiry_heap, (lease.expires_at, lease_id))


def _lease_records(
    last_id: int, leases: dict[int, Lease], lease_by_key: dict[str, int], non_owner_keys: set[str]
) -> Iterator[Fields]:
    # Omit an empty owner, and omit the flag for a key that an administrator attached unless it is
    # set. Replicas compare snapshots, so equal states need equal bytes on every release.
    if last_id:
        yield (last_id,)
    for lease_id, lease in leases.items():
        yield (lease_id, *lease) if lease.owner else (lease_id, lease.ttl, lease.expires_at)
    # Sort the keys, because equal tables may have different insertion orders.
    for key, lease_id in sorted(lease_by_key.items()):
        yield (key, lease_id, True) if key in non_owner_keys else (key, lease_id)


def _outage_records(
    next_tick_us: int, outage_counts: dict[int, int], reused_ids: set[int]
) -> Iterator[Fields]:
    # These records have four fields, which distinguishes their names from attached keys.
    if outage_counts:
        yield _TICK_RECORD_TAG, next_tick_us, None, None
    for lease_id, count in outage_counts.items():
        yield _OUTAGE_RECORD_TAG, lease_id, count, lease_id in reused_ids
