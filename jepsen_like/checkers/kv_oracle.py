"""An oracle that follows the log of a configuration store, and checks each result against etcd's.

``KvModel`` gives the keys and ``LeaseTerm`` the lease times. Where the store has a choice (a lease
ID, or the moment of an expiry), the oracle checks that choice and then adopts it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import msgpack

from jepsen_like.checkers.kv_commands import (
    Command,
    Compact,
    LeaseCommand,
    LeaseGrant,
    NativeCommand,
    NativeWrite,
)
from jepsen_like.checkers.kv_leases import SECOND_US, LeaseTerm
from jepsen_like.checkers.kv_model import KvModel, Rejected
from paxos.core.config import FEATURE_KV
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.edge_config import format as fmt
from statemachines.edge_config.kv import calls, requests
from statemachines.edge_config.kv import types as kv
from statemachines.edge_config.kv.keys import text_to_key
from statemachines.edge_config.machine import EdgeConfig

TTL_MIN_S = 2
SEQUENTIAL_LEASE_ID_MAX = 2**20
"""Workloads choose lease IDs well below this number, or far out of the counter's way."""

UNKNOWN_FORMAT_ERROR = "malformed: unknown format; this node knows format 1"
"""The result of every format 2 command at a feature level below 7."""

Response = bytes | CommandFailed


class Mismatch(Exception):
    """The store differs from the model."""


def expect_equal(request: object, actual: object, expected: object) -> None:
    """Raise ``Mismatch`` unless the two are equal."""
    if actual != expected:
        raise Mismatch(f"{request} returned {actual!r}, but the model has {expected!r}")


def check_response(request: object, response: Response, check: Callable[[bytes], None]) -> None:
    """Check a response. ``check`` raises ``Rejected`` if the request must fail.

    A failure reaches ``check`` as empty bytes, which it must not decode before it has asked the
    model.
    """
    try:
        check(response if isinstance(response, bytes) else b"")
    except Rejected as rejected:
        actual = response if isinstance(response, bytes) else calls.decode_failure(response)
        if type(actual) not in rejected.errors:
            raise Mismatch(f"{request} returned {actual!r}, but must raise {rejected}") from None
    except Mismatch:
        if isinstance(response, bytes):
            raise
        raise Mismatch(f"{request} must succeed, but failed: {response}") from None


def check_read(model: KvModel, read: kv.Operation, response: Response) -> None:
    """Check the response to a query that ``calls.read_query`` encoded."""

    def check(data: bytes) -> None:
        expected = model.run(read)
        expect_equal(read, data and calls.decode_result(data), expected)

    check_response(read, response, check)


def is_native(command: Command) -> bool:
    """Return whether a command has format 1, which every feature level knows."""
    return isinstance(command, NativeCommand) or (
        isinstance(command, NativeWrite) and command.format == fmt.FORMAT
    )


class KvOracle:
    """The expected state of one store.

    Attributes:
        model: The keys and their history.
        lease_terms: The live leases.
        now: The latest timestamp.
    """

    def __init__(self) -> None:
        self.model = KvModel()
        self.lease_terms: dict[int, LeaseTerm] = {}
        self.now = 0
        self._issued_lease_ids: set[int] = set()  # every lease ID so far
        # Live IDs that a native client may hold from the past.
        self._reused_lease_ids: set[int] = set()
        # Leased keys from before ``_has_etcd_command``.
        self._native_leased_keys: list[kv.KeyValue] = []
        self._has_etcd_command = False  # whether one of etcd's commands has succeeded

    # --- time ---

    def advance_time(self, now: int, store: EdgeConfig | None = None) -> list[LeaseTerm]:
        """Advance to the timestamp of the next slot, and return the leases that have expired.

        Args:
            now: The timestamp.
            store: The store after its timers fired in this slot, or None if none fired.

        Raises:
            Mismatch: A lease has ended too early, or has not ended in time.
        """
        before, self.now = self.now, max(self.now, now)
        # No query lists the leases, and the command that does would change an unused store.
        live = self.lease_terms if store is None else store._leases
        for lease, term in self.lease_terms.items():
            term.apply_time_gap(before, self.now)
            if lease in live and self.now >= term.latest_expiry:
                raise Mismatch(f"lease {lease} has not expired at {self.now}: {term}")
            if lease not in live and self.now < term.earliest_expiry:
                raise Mismatch(f"lease {lease} expired early, at {self.now}: {term}")
        expired = [lease for lease in self.lease_terms if lease not in live]
        if len(expired) > 1 and store is not None:
            order = self._lease_deletion_order(store)
            expired.sort(key=lambda lease: order.index(lease) if lease in order else -1)
        return [self._revoke_lease(lease) for lease in expired]

    def _lease_deletion_order(self, store: EdgeConfig) -> list[int]:
        """Return the lease of each key that the store has changed and the model has not."""
        state, through = self.model.states[-1], len(self.model.states) - 1
        order: list[int] = []
        while True:
            query = calls.changes_query(b"\0", b"\0", through)
            page, is_truncated = calls.decode_changes(store.query(query))
            order += [state[each.kv.key].lease for each in page.events if each.kv.key in state]
            through = page.through + bool(is_truncated)
            # As in etcd, a store that was never written reports revision 1, but it is at 0.
            if through >= page.revision or not through:
                return order

    # --- commands ---

    def check_command(self, command: Command, at: Stamp, response: Response) -> None:
        """Apply a command to the model, and check the store's response.

        Raises:
            Mismatch: The response is wrong.
        """
        if at.feature < FEATURE_KV and not is_native(command):
            expect_equal(command, repr(response), repr(CommandFailed(UNKNOWN_FORMAT_ERROR)))
            return
        check_response(command, response, lambda data: self._apply_and_compare(command, data))
        self._strip_superseded_leases()
        if isinstance(response, bytes) and not isinstance(command, NativeCommand | NativeWrite):
            self._has_etcd_command = True
            self.model.reserve_first_revision()
        if not self._has_etcd_command:
            self._native_leased_keys = [
                each for each in self.model.states[-1].values() if each.lease
            ]

    def _apply_and_compare(self, command: Command, data: bytes) -> None:
        if isinstance(command, kv.Operation):
            result = self.model.run(command)
            expect_equal(command, data and calls.decode_result(data), result)
            return
        actual: list[Any] = msgpack.unpackb(data)[1:] if data else []
        expected: list[Any]
        match command:
            case LeaseGrant(seconds, requested_id):
                seconds = max(seconds, TTL_MIN_S)
                lease = self._grant_lease(
                    requested_id, actual, seconds * SECOND_US, survives_outages=True
                )
                expected = [self.model.revision, lease, seconds]
            case LeaseCommand():
                expected = self._apply_lease_command(command, actual)
            case Compact(revision):
                self.model.compact(revision)
                expected = [self.model.revision]
            case NativeWrite():
                expected = self._apply_native_write(command)
            case NativeCommand():
                expected = self._apply_native_command(command, actual)
        expect_equal(command, actual, expected)

    def _grant_lease(
        self, requested_id: int, actual: list[Any], ttl: int, *, survives_outages: bool
    ) -> int:
        if requested_id in self.lease_terms:
            raise Rejected(kv.LeaseExists)
        lease: int = requested_id or (actual[1] if actual else 0)
        if not requested_id and (lease <= 0 or lease in self._issued_lease_ids):
            raise Mismatch(f"the store assigned the lease ID {lease}, which is not a new one")
        if any(
            0 < requested_id <= each < SEQUENTIAL_LEASE_ID_MAX for each in self._issued_lease_ids
        ):
            self._reused_lease_ids.add(lease)
        self._issued_lease_ids.add(lease)
        self.model.leases.add(lease)
        self.lease_terms[lease] = LeaseTerm.start(self.now, ttl, survives_outages)
        return lease

    def _apply_lease_command(self, command: LeaseCommand, actual: list[Any]) -> list[Any]:
        lease, model = command.lease, self.model
        term = self.lease_terms.get(lease)
        if command.kind == requests.REVOKE:
            if term is None:
                raise Rejected(kv.LeaseNotFound)
            self._revoke_lease(lease)
            return [model.revision]
        granted_ttl_s = 0 if term is None else -(-term.ttl // SECOND_US)
        if command.kind == requests.KEEP_ALIVE:
            if term is not None:
                self._renew_lease(lease)
            return [model.revision, granted_ttl_s]
        if term is None or not actual:
            return [model.revision, -1, 0, []]
        low, high = (
            (end - self.now) // SECOND_US for end in (term.earliest_expiry, term.latest_expiry)
        )
        actual[3] = list(map(text_to_key, actual[3]))
        return [
            model.revision,
            max(low, min(actual[1], high), 0),
            granted_ttl_s,
            model.attached_keys(lease),
        ]

    def _apply_native_write(self, write: NativeWrite) -> list[Any]:
        if write.value is None:
            existed = write.key in self.model.states[-1]
            self.model.run(kv.DeleteRange(write.key), is_native=True)
            return [self._native_revision, existed]
        if write.lease in self._reused_lease_ids:
            raise Rejected(kv.LeaseNotFound)
        self.model.run(kv.Put(write.key, write.value, write.lease), is_native=True)
        return [True, self._native_revision, [True]] if write.lease else [self._native_revision]

    def _apply_native_command(self, command: NativeCommand, actual: list[Any]) -> list[Any]:
        number = command.argument
        if command.kind == fmt.GRANT:
            return [
                self._native_revision,
                self._grant_lease(0, actual, number, survives_outages=False),
            ]
        if command.kind == fmt.COMPACT:
            if number > self._native_revision:
                raise Rejected(kv.FutureRevision)
            self.model.oldest = max(self.model.oldest, number)
            return [self.model.oldest]
        is_lease_valid = number in self.lease_terms and number not in self._reused_lease_ids
        if command.kind == fmt.RENEW:
            if not is_lease_valid:
                raise Rejected(kv.LeaseNotFound)
            self._renew_lease(number)
            return [self._native_revision]
        count = len(self.model.attached_keys(number)) if is_lease_valid else 0
        if is_lease_valid:
            self._revoke_lease(number)
        return [self._native_revision, count]

    @property
    def _native_revision(self) -> int:
        return len(self.model.states) - 1

    def _renew_lease(self, lease: int) -> None:
        term = self.lease_terms[lease]
        self.lease_terms[lease] = LeaseTerm.start(self.now, term.ttl, term.survives_outages)

    def _revoke_lease(self, lease: int) -> LeaseTerm:
        self.model.revoke_lease(lease)
        self._reused_lease_ids.discard(lease)
        self._strip_superseded_leases()
        return self.lease_terms.pop(lease)

    def _strip_superseded_leases(self) -> None:
        """Versions from before etcd's first command lose their lease when they are superseded."""
        states, changed = self.model.states, self.model.changed
        for old in [each for each in self._native_leased_keys if states[-1].get(each.key) != each]:
            self._native_leased_keys.remove(old)
            unleased_entry, at = {old.key: replace(old, lease=0)}, old.mod_revision
            states[:] = [
                each | unleased_entry if each.get(old.key) == old else each for each in states
            ]
            changed[at] = [unleased_entry[old.key] if each == old else each for each in changed[at]]
