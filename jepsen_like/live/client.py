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
from jepsen_like.workload.base import AnswerSenseless, Reply, Request, Workload
from paxos.client.client import Answer, Client
from paxos.core.client_events import Done
from paxos.errors import OutcomeUnknown, RequestFailed, RequestRefused

MACHINE = "tested"
"""The name under which the test cluster hosts the workload's state machine."""


def hosted_as(workload: Workload) -> str:
    """Return the state machine's name. Edges replicate only the machine named "config"."""
    return "config" if workload.asks == "edges" else MACHINE


class Ending(NamedTuple):
    """An operation's outcome. ``senseless`` marks a response that no correct cluster sends."""

    type: EntryType
    value: Any
    error: str | None = None
    senseless: bool = False


class Asker(Protocol):
    """An executor of operations, one at a time."""

    async def ask(self, op: Op) -> Ending:
        """Execute an operation."""


class ClientAsker:
    """Executes operations through a cluster client.

    Args:
        client: The client.
        workload: Encodes requests and decodes responses.
        patience: Returns the timeout in seconds for an operation starting now, or None for the
            client's default.
        edges: One client per edge, for workloads that use edges.
    """

    def __init__(
        self,
        client: Client,
        workload: Workload,
        patience: Callable[[], float | None] = lambda: None,
        edges: Sequence[Client] = (),
    ) -> None:
        self._edges = edges
        self._machine = hosted_as(workload)
        self._client = client
        self._workload = workload
        self._patience = patience

    async def ask(self, op: Op) -> Ending:
        """Execute an operation and classify its outcome."""
        request = self._workload.request(op.f, op.key, op.value)
        wishes = op.value if self._workload.asks != "leader" and isinstance(op.value, dict) else {}
        client = self._client if wishes.get("edge") is None else self._edges[wishes["edge"]]
        try:
            answer = await self._answer(client, request, wishes.get("max_age"))
        except RequestFailed as failure:
            reason = failure.reason
            return ending_of(op, lambda: self._workload.refusal(op.f, reason))
        except OutcomeUnknown as unknown:
            return Ending("info", op.value, unknown.reason or "outcome unknown")
        except RequestRefused as refused:
            return Ending("fail", op.value, refused.reason or "refused")
        ending = ending_of(op, lambda: self._workload.reply(op.f, op.value, answer.data))
        if ending.type == "ok" and answer.age is not None:
            return ending._replace(value=ending.value | {"age": answer.age})
        return ending

    async def _answer(
        self, client: Client, request: Request, max_age: float | None
    ) -> Done | Answer:
        machine, timeout = self._machine, self._patience()
        if request.kind == "command":
            return await client.submit(machine, request.data, timeout=timeout)
        if request.kind == "query":
            return await client.read(machine, request.data, max_age=max_age, timeout=timeout)
        # A watch may wait indefinitely for an event, so it has a timeout. A watch that times out
        # ends as refused.
        return await client.watch_once(machine, request.data, timeout=WATCH_TIMEOUT_S)


WATCH_TIMEOUT_S = 1.0
"""Time that a watch waits for an event before its process moves on."""


def ending_of(op: Op, reply: Callable[[], Reply]) -> Ending:
    """Return the outcome of an operation, given a function that decodes its response."""
    try:
        happened, value, error = reply()
    except AnswerSenseless as senseless:
        # The operation took effect, but its result is unknown.
        return Ending("info", op.value, f"invalid response: {senseless}", senseless=True)
    if happened:
        return Ending("ok", value)
    return Ending("fail", op.value, error)
