"""Invariants 26 and 27: the outbox and the idempotency keys of a typed machine."""

from __future__ import annotations

from jepsen_like.sim.invariants.machines import AppliedCommand
from jepsen_like.sim.invariants.violation import require
from jepsen_like.workload.orders import KINDS, NumberedOrders
from jepsen_like.workload.registers import COMMAND_ID_BYTES, ORDERS_MACHINE
from paxos.core.config import FEATURE_TASK_ISOLATION
from paxos.core.state_machine import Stamp
from statemachines.task_log import TaskLog, requests, responses
from statemachines.typed.codec.serialization import from_bytes
from statemachines.typed.requests import outbox
from statemachines.typed.requests.idempotency import KEYED_COMMAND


class OrdersChecker:
    """An ``Observer`` of both the typed machine and the task log that gets its tasks."""

    def __init__(self, orders: NumberedOrders, log: TaskLog) -> None:
        self._orders, self._log = orders, log
        self._count = 0
        self._keys: dict[str, tuple[int, bytes, bytes]] = {}  # expiry, command and result
        self._created: dict[str, list[int]] = {kind: [] for kind in KINDS}
        self._last_revision = 0

    def waiting(self) -> dict[str, list[outbox.Entry]]:
        """Return the first tasks of each kind in the outbox."""
        rows = self._orders.machine.watch(outbox.watch_query(KINDS))
        return {
            kind: [outbox.Entry(*e) for e in each]
            for kind, _, each in (from_bytes(rows) if rows else ())
        }

    def on_timers(self, at: Stamp) -> None:
        """Timers change neither."""

    def on_executed(self, applied: AppliedCommand) -> None:
        """Check a command, and the state after it."""
        if applied.machine == ORDERS_MACHINE and applied.at.feature >= FEATURE_TASK_ISOLATION:
            name, fields = from_bytes(applied.command[COMMAND_ID_BYTES:])
            if name == KEYED_COMMAND:
                self._check_keyed(applied, fields[0], fields[2], fields[3])
        count = self._orders.machine.state.count
        require(
            count == self._count,
            27,
            "{} orders instead of {} after {}",
            count,
            self._count,
            applied,
        )
        query = self._log.query
        for task in responses.decode_list(
            query(requests.list_query(after=self._last_revision))
        ).tasks:
            whole = responses.decode_get(query(requests.get_query(task.spec.id))).task
            assert whole is not None
            self._created[task.spec.kind].append(int(whole.spec.payload))
            self._last_revision = task.created
        waiting = self.waiting()
        for kind, created in self._created.items():
            in_order = created == list(range(1, len(created) + 1)) and len(created) <= count
            require(in_order, 26, "{} orders have the {} tasks {}", count, kind, created)
            kept = [int(each.payload) for each in waiting.get(kind, ())]
            first = kept[0] if kept else count + 1
            expected = list(range(first, count + 1))[: outbox.RESPONSE_TASKS_MAX]
            text = "of {} {} tasks, {} were created and the outbox has {}"
            require(
                first <= len(created) + 1 and kept == expected,
                26,
                text,
                count,
                kind,
                len(created),
                kept,
            )

    def _check_keyed(self, applied: AppliedCommand, key: str, ttl: int, command: bytes) -> None:
        expiry, first_command, result = self._keys.get(key, (0, b"", b""))
        if expiry > applied.at.time:
            is_repeated = not applied.failed and applied.result == result
            is_right = is_repeated if command == first_command else applied.failed
            require(is_right, 27, "key {} first gave {!r}, but then {}", key, result, applied)
        elif from_bytes(command)[1]["is_rejected"]:
            require(applied.failed, 27, "key {} is unused, but {}", key, applied)
        else:
            self._count += 1
            is_right = not applied.failed and from_bytes(applied.result) == self._count
            require(is_right, 27, "key {} is unused, but {}", key, applied)
            self._keys[key] = applied.at.time + ttl, command, applied.result
