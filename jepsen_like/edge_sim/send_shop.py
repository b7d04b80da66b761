"""The typed machine to which simulated sites send commands, and its replica in the cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from typing import Final, NamedTuple

from jepsen_like.edge_sim.program import Violation
from jepsen_like.edge_sim.world import RunContext
from paxos import typed
from paxos.client.freshness import Answer
from paxos.core.acl import NOT_ALLOWED
from paxos.core.config import FEATURE
from paxos.core.serving.results import describe_failure
from paxos.core.state_machine import CommandFailed, RequiredPermission, Stamp
from statemachines.typed.requests import outbox
from statemachines.typed.values.encoding import to_bytes

SHOP: Final = "shop"
TASK_KIND: Final = "invoice"
TASK: Final = outbox.Entry(0, b"", to_bytes({}))
SNAPSHOT_PROBABILITY: Final = 0.03


class Behavior(StrEnum):
    """What a command does, beside recording its ID."""

    SUCCEEDS = "succeeds"
    RETURNS_ITS_SLOT = "returns its slot"
    """Its result differs whenever it is sent again."""
    IS_REJECTED = "is rejected"
    MAY_BE_REJECTED = "may be rejected"
    """It depends on the slot, so the outcome can differ when the command is sent again."""
    CRASHES = "crashes"
    ENQUEUES = "enqueues"
    NEEDS_A_GRANT = "needs a grant"
    FAILS_IN_NEEDS = "fails in needs"


REJECTION_REASONS: Final = {
    Behavior.IS_REJECTED: "sale {} is refused",
    Behavior.MAY_BE_REJECTED: "sale {} is refused",
    Behavior.CRASHES: "ZeroDivisionError",
    Behavior.FAILS_IN_NEEDS: "LookupError",
}
"""A part of the reason for each behavior that the cluster may reject, given the command's ID."""


@dataclass
class Shop(typed.State):
    """The IDs of the applied commands, in order, and the UUID that the last one drew."""

    sales: list[int] = field(default_factory=list)
    last_uuid: str = ""


@dataclass(frozen=True)
class Sell(typed.Command[Shop, str]):
    """A command with an ID that is unique in the run. Its result names the ID."""

    id: int
    behavior: Behavior
    padding: str
    result_size: int

    def needs(self, _shop: Shop) -> Iterator[RequiredPermission]:
        """Require a permission, or fail."""
        if self.behavior == Behavior.FAILS_IN_NEEDS:
            raise LookupError
        yield RequiredPermission(
            "write", "vault" if self.behavior == Behavior.NEEDS_A_GRANT else ""
        )

    def apply(self, shop: Shop, at: Stamp) -> str:
        """Record the ID first, so that a failure must roll it back."""
        shop.sales.append(self.id)
        shop.last_uuid = str(at.uuid())
        is_unlucky = self.behavior == Behavior.MAY_BE_REJECTED and at.slot % 2
        if is_unlucky or self.behavior == Behavior.IS_REJECTED:
            raise CommandFailed(REJECTION_REASONS[self.behavior].format(self.id))
        if self.behavior == Behavior.CRASHES:
            raise ZeroDivisionError
        if self.behavior == Behavior.ENQUEUES:
            outbox.enqueue(TASK_KIND, TASK.payload, TASK.options)
        return self.result_at(at.slot)

    def result_at(self, slot: int) -> str:
        """Return the result of applying this command in a slot."""
        place = f" in slot {slot}" if self.behavior == Behavior.RETURNS_ITS_SLOT else ""
        return f"sale {self.id}{place}".ljust(self.result_size)


@dataclass(frozen=True)
class Refund(Sell):
    """A class that only the newer code has."""


def _build_machine(has_refunds: bool) -> typed.Machine[Shop]:
    classes = (Sell, Refund) if has_refunds else (Sell,)
    return typed.Machine(Shop, *classes, check_determinism=False)


@cache
def _schema(has_refunds: bool) -> bytes:
    machine = _build_machine(has_refunds)
    schema = machine.common_schema(1, [machine.describe()], b"", may_widen=True, feature=FEATURE)
    assert schema is not None
    return schema


class _Snapshot(NamedTuple):
    """The state after ``log_length`` entries, and the code that has applied the next ones."""

    log_length: int
    has_refunds: bool
    chunks: list[bytes] | None  # None for the initial state


class ShopReplica:
    """The shop behind a log that is assumed to be correct, and behind a model of the ACL.

    Attributes:
        denied_paths: The paths that the sites may not write. ``""`` stands for the whole machine.
        applied_in: The slot of each command that the log has applied, by its ID.
    """

    # ``ClusterClient`` reads these of a store. The shop has no lagging replica and no history.
    replica, revisions = None, ()

    def __init__(self, run: RunContext, has_refunds: bool) -> None:
        self.slot = 0
        self.denied_paths: set[str] = set()
        self.applied_in: dict[int, int] = {}
        self._uuids: dict[int, str] = {}  # by command ID; restored clusters share this
        self._run = run
        self._log: list[tuple[bytes, int]] = []  # the authorized commands and their slots
        self._snapshots = [_Snapshot(0, has_refunds, None)]
        self._load()

    @property
    def is_new(self) -> bool:
        """Whether the log is empty."""
        return not self._log

    def apply(self, command: bytes) -> Answer:
        """Authorize a command, and apply it in a slot of its own."""
        self.slot += 1
        try:
            self._authorize(command)
            self._log.append((command, self.slot))
            return Answer(self.slot, self._execute(command, self.slot))
        except (CommandFailed, ZeroDivisionError) as error:
            raise CommandFailed(describe_failure(error).decode()) from None
        finally:
            if self._run.rng.random() < SNAPSHOT_PROBABILITY:
                self._take_snapshot(self._snapshots[-1].has_refunds)

    def _authorize(self, command: bytes) -> None:
        for permission in self.machine.command_needs(command):
            if not isinstance(permission, RequiredPermission):
                continue
            if permission.right == "write" and self.denied_paths & {"", permission.path}:
                raise CommandFailed(f"{NOT_ALLOWED}the site lacks write on {SHOP}")

    def _execute(self, command: bytes, slot: int) -> bytes:
        at = Stamp(slot, 0, slot)
        at.feature = FEATURE
        count = len(self.machine.state.sales)
        result = self.machine.apply(command, at)
        self.applied_in |= dict.fromkeys(self.machine.state.sales[count:], slot)
        uuid = self.machine.state.last_uuid
        for id_ in self.machine.state.sales[count:]:
            if self._uuids.setdefault(id_, uuid) != uuid:
                raise Violation("faithful resend", f"sale {id_} drew another UUID when resent")
        return result

    def _take_snapshot(self, has_refunds: bool) -> None:
        chunks = list(self.machine.snapshot())
        self._snapshots.append(_Snapshot(len(self._log), has_refunds, chunks))

    def _load(self) -> None:
        log_length, has_refunds, chunks = self._snapshots[-1]
        self.machine = _build_machine(has_refunds)
        self.machine.adopt(1, _schema(has_refunds))
        if chunks is not None:
            self.machine.restore(chunks)
        for entry in self._log[log_length:]:
            with suppress(CommandFailed, ZeroDivisionError):
                self._execute(*entry)

    def restart(self) -> None:
        """Rebuild the machine from its last snapshot and the log."""
        before = list(self.machine.snapshot())
        self._load()
        if list(self.machine.snapshot()) != before:
            raise Violation("exactly-once send", "the shop's state or marks differ after a restart")

    def deploy(self, has_refunds: bool) -> None:
        """Switch to the code with or without ``Refund``."""
        self._take_snapshot(has_refunds)
        self._load()

    def restored(self, entries_lost: int) -> ShopReplica:
        """Return the replica of a new cluster, whose log lacks the last entries of this one."""
        has_refunds, log_length = self._snapshots[-1].has_refunds, len(self._log) - entries_lost
        new = copy(self)
        new._log = self._log[: max(0, log_length)]
        new._snapshots = [each for each in self._snapshots if each.log_length <= len(new._log)]
        last_slot = new._log[-1][1] if new._log else 0
        new.applied_in = {id_: at for id_, at in self.applied_in.items() if at <= last_slot}
        new._load()
        if new._snapshots[-1].has_refunds != has_refunds:
            new.deploy(has_refunds)
        return new
