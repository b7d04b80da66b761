"""Execution of workload operations through the public client.

An outcome is "ok" if the operation took effect, "fail" only if it certainly did not and never will,
and "info" if that is unknown. A read without a response is a "fail", because it has no effect.
Every failure has a reason, except a compare-and-set mismatch, which is a normal result.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from jepsen_like.history import EntryType
from jepsen_like.live.generator import Op
from jepsen_like.workload.base import InvalidResponse, Reply, Request, Workload
from paxos.client.client import Answer, Client
from paxos.core.client.events import Done
from paxos.errors import OutcomeUnknown, RequestFailed, RequestRefused

MACHINE_NAME = "tested"
"""The name under which the test cluster hosts the workload's state machine."""


def machine_name(workload: Workload) -> str:
    """Return the state machine's name. Edges replicate only the machine named "config"."""
    return "config" if workload.asks == "edges" else MACHINE_NAME


class OperationOutcome(NamedTuple):
    """An operation's outcome. ``is_invalid_response`` means that no correct cluster sends it."""

    type: EntryType
    value: Any
    error: str | None = None
    is_invalid_response: bool = False


class Executor(Protocol):
    """An executor of operations, one at a time."""

    async def execute(self, op: Op) -> OperationOutcome:
        """Execute an operation."""


class ClientExecutor:
    """Executes operations through a cluster client.

    Args:
        client: The client.
        workload: Encodes requests and decodes responses.
        get_timeout: Returns the timeout in seconds for an operation starting now, or None for the
            client's default.
        edges: One client per edge, for workloads that use edges.
    """

    def __init__(
        self,
        client: Client,
        workload: Workload,
        get_timeout: Callable[[], float | None] = lambda: None,
        edges: Sequence[Client] = (),
    ) -> None:
        self._edges = edges
        self._machine = machine_name(workload)
        self._client = client
        self._workload = workload
        self._get_timeout = get_timeout

    async def execute(self, op: Op) -> OperationOutcome:
        """Execute an operation and classify its outcome."""
        request = self._workload.request(op.f, op.key, op.value)
        options = op.value if self._workload.asks != "leader" and isinstance(op.value, dict) else {}
        client = self._client if options.get("edge") is None else self._edges[options["edge"]]
        try:
            response = await self._send(client, request, options.get("max_age"))
        except RequestFailed as failure:
            reason = failure.reason
            return decode_outcome(op, lambda: self._workload.refusal(op.f, reason))
        except OutcomeUnknown as unknown:
            return OperationOutcome("info", op.value, unknown.reason or "outcome unknown")
        except RequestRefused as refused:
            return OperationOutcome("fail", op.value, refused.reason or "refused")
        outcome = decode_outcome(op, lambda: self._workload.reply(op.f, op.value, response.data))
        if outcome.type == "ok" and response.age is not None:
            return outcome._replace(value=outcome.value | {"age": response.age})
        return outcome

    async def _send(self, client: Client, request: Request, max_age: float | None) -> Done | Answer:
        machine, timeout = self._machine, self._get_timeout()
        if request.kind == "command":
            return await client.submit(machine, request.data, timeout=timeout)
        if request.kind == "query":
            return await client.read(machine, request.data, max_age=max_age, timeout=timeout)
        # A watch may wait indefinitely for an event, so it has a timeout. A watch that times out
        # ends as refused.
        return await client.watch_once(machine, request.data, timeout=WATCH_TIMEOUT_S)


WATCH_TIMEOUT_S = 1.0
"""Time that a watch waits for an event before its process moves on."""


def decode_outcome(op: Op, reply: Callable[[], Reply]) -> OperationOutcome:
    """Return the outcome of an operation, given a function that decodes its response."""
    try:
        took_effect, value, error = reply()
    except InvalidResponse as invalid:
        # The operation took effect, but its result is unknown.
        return OperationOutcome(
            "info", op.value, f"invalid response: {invalid}", is_invalid_response=True
        )
    if took_effect:
        return OperationOutcome("ok", value)
    return OperationOutcome("fail", op.value, error)
