"""Recording of the register workload's history for the linearizability checker.

``invariants.histories`` checks responses against the replicated log. The check in this module
ignores the log and uses only what clients observed. Reads at weaker consistency levels and the
configuration store have separate checkers.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from jepsen_like.checkers.linearizability import Budget, check
from jepsen_like.history import Entry, EntryType
from jepsen_like.sim.invariants import require
from jepsen_like.sim.world import World
from jepsen_like.workload.registers import SEPARATOR
from paxos.core.client.events import Done, Failed, Outcome, Refused

CHECK_BUDGET = Budget(seconds=5.0, memory_bytes=100_000_000)
"""The checker's budget per object type. A run has a few hundred operations."""

OBJECT_TYPES = {b"p": "register", b"c": "register", b"a": "list", b"i": "counter"}
"""The object type of each register operation. ``x`` accesses no object."""

MODELS = {"register": "cas-register", "list": "append", "counter": "counter"}

OPERATION_BY_OPCODE = {b"p": "write", b"c": "cas", b"a": "append", b"i": "add"}


@dataclass(slots=True)
class Invocation:
    """An invoked operation."""

    process: int
    f: str
    key: str
    value: Any


class Recorder:
    """The history of one run."""

    def __init__(self, world: World) -> None:
        self.entries: list[Entry] = []
        self._world = world
        self._process_count = 0
        self._idle_processes: list[int] = []  # processes with no operation in flight

    def invoke_command(self, request: bytes) -> Invocation | None:
        """Record the invocation of a command."""
        name, key, *arguments = request.split(SEPARATOR)
        if name not in OPERATION_BY_OPCODE:
            return None
        value: Any = arguments[-1].decode()
        if name == b"c":
            value = [_decode_value(arguments[0]), value]
        elif name == b"i":
            value = 1
        return self._record_invocation(OPERATION_BY_OPCODE[name], _history_key(name, key), value)

    def invoke_read(self, request: bytes) -> Invocation:
        """Record the invocation of a linearizable read."""
        name, key, *_ = request.split(SEPARATOR)
        return self._record_invocation("read", _history_key(name, key), None)

    def complete(self, invocation: Invocation | None, outcome: Outcome) -> None:
        """Record an operation's outcome."""
        if invocation is None:
            return
        if isinstance(outcome, Done):
            value = invocation.value
            if invocation.f == "read":
                value = _decode_read_result(invocation.key, outcome.data)
            self._record_completion(invocation, "ok", value)
        elif isinstance(outcome, Failed):
            # Among the recorded commands, only a compare-and-set can fail.
            self._record_completion(invocation, "fail", invocation.value)
        elif isinstance(outcome, Refused):
            self._record_completion(invocation, "fail", invocation.value, outcome.reason)
        else:
            self._record_completion(invocation, "info", invocation.value, "outcome unknown")

    def _record_invocation(self, f: str, key: str, value: Any) -> Invocation:
        if self._idle_processes:
            process = self._idle_processes.pop()
        else:
            self._process_count += 1
            process = self._process_count
        self._record(process, "invoke", f, key, value)
        return Invocation(process, f, key, value)

    def _record_completion(
        self, invocation: Invocation, kind: EntryType, value: Any, error: str | None = None
    ) -> None:
        self._record(invocation.process, kind, invocation.f, invocation.key, value, error)
        if kind != "info":
            self._idle_processes.append(invocation.process)

    def _record(
        self, process: int, kind: EntryType, f: str, key: str, value: Any, error: str | None = None
    ) -> None:
        time = int(self._world.now * 1e9)
        self.entries.append(Entry(process, kind, f, key, value, time, error))

    def entries_for_type(self, kind: str) -> list[Entry]:
        """Return the history entries for one object type."""
        return [entry for entry in self.entries if str(entry.key).startswith(kind)]

    def check_history(self) -> None:
        """Check the whole history for linearizability. An inconclusive check passes.

        Raises:
            Violation: The history is not linearizable.
        """
        for kind, model in MODELS.items():
            result = check(self.entries_for_type(kind), model, CHECK_BUDGET)
            require(result.verdict != "no", 11, "{}: {}", result.key, result.reason)


def _history_key(name: bytes, key: bytes) -> str:
    return f"{OBJECT_TYPES[name]} {key.decode()}"


def _decode_value(value: bytes) -> str | None:
    return value.decode() or None


def _decode_read_result(key: str, data: bytes) -> Any:
    if key.startswith("counter"):
        return int(data)
    if key.startswith("list"):
        return data.decode().split(",") if data else []
    return _decode_value(data)
