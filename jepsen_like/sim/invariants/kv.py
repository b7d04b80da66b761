"""Invariant 21: the configuration store follows etcd's semantics for keys and leases.

Clients declare each command before they send it. ``KvOracle`` then follows the log, including the
slots without commands, whose timestamps determine when leases expire.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager

from jepsen_like.checkers.kv_commands import Command, encode
from jepsen_like.checkers.kv_model import KvModel
from jepsen_like.checkers.kv_oracle import KvOracle, Mismatch, Response, check_read, is_native
from jepsen_like.sim.invariants.checkers import InvariantMonitor
from jepsen_like.sim.invariants.machines import AppliedCommand
from jepsen_like.sim.invariants.violation import Violation, require
from jepsen_like.workload.registers import COMMAND_ID_BYTES, numbered
from paxos.core.config import FEATURE_KV
from paxos.core.ids import Slot
from paxos.core.state_machine import CommandFailed, Stamp, StateMachine
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.kv import calls
from statemachines.edge_config.kv import types as kv
from statemachines.edge_config.machine import EdgeConfig

KV_MACHINE = "kv"
"""The name of the store that the etcd workload uses."""

ALL_KEYS_RANGE = (b"\0", b"\0")

_LIMITS = EdgeConfigLimits(scan_max=5)
"""A watch that is a few revisions behind gets its events in several responses."""


class PrefixedCommandStore:
    """A store whose commands have a numeric prefix, which is ignored but makes them unique."""

    def __init__(self) -> None:
        self.store = EdgeConfig(_LIMITS)
        self.query, self.watch = self.store.query, self.store.watch
        self.due, self.pass_time = self.store.due, self.store.pass_time

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply the command that follows the prefix."""
        return self.store.apply(command[COMMAND_ID_BYTES:], at)

    def snapshot(self) -> Iterable[bytes]:
        """Delegate to the store."""
        return self.store.snapshot()

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Delegate to the store."""
        self.store.restore(chunks)


def with_kv_store(
    make_machines: Callable[[], Mapping[str, StateMachine]],
) -> Mapping[str, StateMachine]:
    """Return new state machines, with the store of the etcd workload among them."""
    return {**make_machines(), KV_MACHINE: PrefixedCommandStore()}


@contextmanager
def _as_violation() -> Iterator[None]:
    try:
        yield
    except Mismatch as mismatch:
        raise Violation(21, str(mismatch)) from mismatch


class KvChecker:
    """Checks the store's commands, reads, watches and lease expiries.

    Attributes:
        oracle: The expected state after the last applied slot.
    """

    def __init__(self, invariants: InvariantMonitor) -> None:
        self.oracle = KvOracle()
        self._slot_timestamps = invariants.ledger.clock_checker.times
        self._coverage = invariants.coverage
        reference = invariants.machines.models[KV_MACHINE]
        assert isinstance(reference, PrefixedCommandStore)
        self._store = reference.store
        self._commands: dict[bytes, Command] = {}
        self._last_slot: Slot = 0  # the last slot whose timestamp the oracle has seen
        self._models: list[tuple[Slot, KvModel]] = [(0, KvModel())]
        self._was_refused = False
        invariants.machines.observers[KV_MACHINE] = self

    def register_command(self, command: Command) -> bytes:
        """Register a command, and return the unique bytes to send."""
        data = numbered(len(self._commands), encode(command))
        self._commands[data] = command
        return data

    # --- the log ---

    def on_timers(self, at: Stamp) -> None:
        """Check the leases that expired, and those that did not."""
        self._advance_to(at.slot - 1)
        self._last_slot = at.slot
        with _as_violation():
            expired = self.oracle.advance_time(at.time, self._store)
        if any(lease_term.survives_outages for lease_term in expired):
            self._coverage.hit("lease expired")
        if any(
            t.outages_min and t.renewed_at + t.ttl < at.time
            for t in self.oracle.lease_terms.values()
        ):
            self._coverage.hit("lease outlived an outage")
        if expired:
            self._models.append((at.slot, self.oracle.model.snapshot()))

    def on_executed(self, applied: AppliedCommand) -> None:
        """Check the result of a command."""
        self._advance_to(applied.at.slot)
        command = self._commands[applied.command]
        response = CommandFailed(applied.result.decode()) if applied.failed else applied.result
        with _as_violation():
            self.oracle.check_command(command, applied.at, response)
        self._models.append((applied.at.slot, self.oracle.model.snapshot()))
        if is_native(command):
            return
        if applied.at.feature < FEATURE_KV:
            self._was_refused = True
            self._coverage.hit("etcd request was refused before the upgrade")
        elif self._was_refused:
            self._coverage.hit("etcd request was applied after the upgrade")

    def _advance_to(self, through: Slot) -> None:
        """Show the oracle the timestamps of slots in which no timer fired."""
        with _as_violation():
            for slot in range(self._last_slot + 1, through + 1):
                if (time := self._slot_timestamps.get(slot)) is not None:
                    self.oracle.advance_time(time)
        self._last_slot = max(self._last_slot, through)

    # --- responses ---

    def _model_at(self, slot: Slot) -> KvModel:
        return self._models[bisect_right(self._models, slot, key=lambda each: each[0]) - 1][1]

    def read(self, read: kv.Operation, slot: Slot, response: Response) -> None:
        """Check a read that reflects ``slot``."""
        with _as_violation():
            check_read(self._model_at(slot), read, response)

    def check_watch(self, after: int, slot: Slot, response: Response) -> int:
        """Check the response to a watch of all keys, and return the revision to resume after."""
        model = self._model_at(slot)
        if isinstance(response, CommandFailed):
            error = calls.decode_failure(response)
            is_valid = isinstance(error, kv.KeyCompacted) and after < model.oldest
            text = "a watch after revision {} failed with {!r}, but history starts after {}"
            require(is_valid, 12, text, after, error, model.oldest)
            self._coverage.hit("watch fell behind a compaction")
            return model.oldest
        page, _ = calls.decode_changes(response)
        expected = model.events(*ALL_KEYS_RANGE, after, page.through)
        is_valid = after < page.through <= model.revision and list(page.events) == expected
        text = "a watch after revision {} delivered {}, but the model has {}"
        require(is_valid, 12, text, after, page, expected)
        return page.through
