"""Random requests for the etcd workload. They use few keys and leases, so that they interact."""

from __future__ import annotations

import random

from jepsen_like.checkers.kv_commands import (
    Command,
    Compact,
    LeaseCommand,
    LeaseGrant,
    NativeCommand,
    NativeWrite,
)
from jepsen_like.checkers.kv_leases import SECOND_US
from jepsen_like.checkers.kv_model import COMPARE_FIELDS, KvModel
from statemachines.edge_config import format as fmt
from statemachines.edge_config.kv import requests
from statemachines.edge_config.kv import types as kv

PATH_KEYS = (b"a", b"a/b", b"a/c", b"b", "é".encode())
"""Keys that are valid at every feature level."""
NON_PATH_KEYS = (
    b"\0",
    b"/a",
    b"a\0",
    b"a/",
    b"a//b",
    b"a/\xff",
    b"\xc3",
    b"\xf4\x8f\xbf\xbf" * 2,
    b"\xff",
)
KEYS = (*PATH_KEYS, *NON_PATH_KEYS)
RANGE_ENDS = (b"", b"", b"\0", b"a0", b"b", b"\xc3\xa9", b"\xff")
VALUES = (b"", b"1", b"2", b"\xff")
LEASE_ID_CHOICES = (0, 0, 1, 2, 7, -1, 2**63 - 1)


class RequestGenerator:
    """Draws requests. ``model`` is used only to name revisions and leases that are likely valid."""

    def __init__(self, rng: random.Random, model: KvModel) -> None:
        self._rng = rng
        self._model = model

    def command(self) -> Command:
        """Return any command."""
        kinds = (
            self.put,
            self.delete,
            self.txn,
            self.lease_command,
            self.native_command,
            self.compact,
        )
        return self._rng.choices(kinds, (20, 5, 25, 20, 25, 3))[0]()

    def read(self) -> kv.Txn:
        """Return a transaction without changes."""
        return kv.Txn(self._random_comparisons(), [self.range()], [self.range(), self.range()])

    def range(self) -> kv.Range:
        """Return a read with random options."""
        rng = self._rng
        revision, *revision_filters = (
            self.revision() if rng.random() < 0.15 else 0 for _ in range(5)
        )
        options = (rng.choice((0, 0, 1, 3)), revision, rng.randrange(3), rng.randrange(5))
        return kv.Range(
            *self.key_range(), *options, rng.random() < 0.2, rng.random() < 0.1, *revision_filters
        )

    def put(self) -> kv.Put:
        """Return a put, which sometimes has contradictory options."""
        rng = self._rng
        ignore_value, ignore_lease = rng.random() < 0.1, rng.random() < 0.1
        value = b"" if ignore_value and rng.random() < 0.9 else rng.choice(VALUES)
        lease = self._random_lease_id() if rng.random() < (0.1 if ignore_lease else 0.4) else 0
        key = rng.choice(KEYS)
        return kv.Put(key, value, lease, rng.random() < 0.5, ignore_value, ignore_lease)

    def delete(self) -> kv.DeleteRange:
        """Return a deletion of a key or a range."""
        return kv.DeleteRange(*self.key_range(), self._rng.random() < 0.5)

    def txn(self, depth: int = 2) -> kv.Txn:
        """Return a transaction with at most ``depth`` levels of nested ones."""
        rng = self._rng

        def operation() -> kv.Operation:
            if depth and rng.random() < 0.15:
                return self.txn(depth - 1)
            return rng.choices((self.put, self.range, self.delete), (4, 4, 1))[0]()

        if depth and rng.random() < 0.05:  # the only way to change a key twice in one revision
            put = self.put()
            return kv.Txn(success=[kv.Txn((), [put]), kv.Txn((), [kv.DeleteRange(put.key)])])
        success, failure = ([operation() for _ in range(rng.randrange(n))] for n in (5, 3))
        return kv.Txn(self._random_comparisons(), success, failure)

    def lease_command(self) -> LeaseGrant | LeaseCommand:
        """Return a grant, or a command on a lease."""
        rng = self._rng
        if len(self._model.leases) < rng.randrange(6):
            return LeaseGrant(rng.choice((1, 2, 3)), rng.choice(LEASE_ID_CHOICES))
        kinds = (requests.KEEP_ALIVE, requests.TIME_TO_LIVE, requests.REVOKE)
        return LeaseCommand(rng.choices(kinds, (3, 6, 1))[0], self._random_lease_id())

    def native_command(self) -> NativeCommand | NativeWrite:
        """Return a native command."""
        rng, lease = self._rng, max(1, self._random_lease_id())
        if rng.random() < 0.2:
            kind = rng.choice((fmt.GRANT, fmt.RENEW, fmt.REVOKE))
            return NativeCommand(
                kind, rng.choice((SECOND_US // 2, SECOND_US)) if kind == fmt.GRANT else lease
            )
        version, keys = rng.choice(((1, PATH_KEYS), (1, PATH_KEYS), (2, KEYS)))
        value = rng.choice((*VALUES, None))
        is_leased = value is not None and rng.random() < 0.3
        return NativeWrite(version, rng.choice(keys), value, lease if is_leased else 0)

    def compact(self) -> Compact | NativeCommand:
        """Return a compaction of either kind."""
        revision = self.revision()
        return self._rng.choice((Compact(revision), NativeCommand(fmt.COMPACT, revision)))

    def key_range(self) -> tuple[bytes, bytes]:
        """Return a key and the end of a range."""
        return self._rng.choice(KEYS), self._rng.choice(RANGE_ENDS)

    def revision(self) -> int:
        """Return a recent revision, or the next one."""
        return max(0, self._model.revision + 1 - self._rng.randrange(10))

    def _random_comparisons(self) -> list[kv.Compare]:
        return [self._random_comparison() for _ in range(self._rng.choice((0, 1, 1, 2)))]

    def _random_comparison(self) -> kv.Compare:
        rng, target = self._rng, self._rng.randrange(len(COMPARE_FIELDS))
        key, end = self.key_range()
        current = self._model.states[-1].get(key, kv.KeyValue(key))
        other = rng.choice(VALUES) if COMPARE_FIELDS[target] == "value" else rng.randrange(3)
        operand = rng.choice((getattr(current, COMPARE_FIELDS[target]), other))
        return kv.Compare(key, end, target, rng.randrange(4), operand)

    def _random_lease_id(self) -> int:
        live = sorted(self._model.leases)
        return self._rng.choice(live if live and self._rng.random() < 0.9 else LEASE_ID_CHOICES[2:])
