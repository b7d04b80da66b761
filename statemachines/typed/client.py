"""Async and blocking clients for typed state machines."""

# ruff: noqa: ASYNC109 - a timeout ends the request with an outcome, which a cancel scope cannot do

from __future__ import annotations

from typing import Any, Protocol, TypeVar

from paxos.core.state_machine import CommandFailed
from paxos.errors import RequestFailed
from statemachines.common.client import Level, MachineClient
from statemachines.common.requests import AnswerInvalid
from statemachines.typed.encoding import Mismatch, from_bytes
from statemachines.typed.names import wire_name
from statemachines.typed.requests import (
    NOT_KNOWN,
    Command,
    Query,
    Request,
    Watch,
    request_bytes,
    result_form,
)

R = TypeVar("R")

_METHODS: dict[type, str] = {Command: "submit", Query: "read", Watch: "watch"}


class RequestNotKnown(RequestFailed):
    """The state machine does not know the request, or one of its fields. Nothing was applied.

    Either the class is missing from ``typed.Machine(...)``, or not every member runs code that
    knows it yet. In the second case, the request succeeds once the rollout is complete.
    """


class _Calls:
    """The parts of a call that do not wait, which both clients share."""

    def __init__(self, client: Any, machine: str) -> None:
        self._client = client
        self._machine = machine

    def __repr__(self) -> str:
        return f"<typed.{type(self).__name__} for {self._machine!r} on {self._client!r}>"

    def _encode(self, request: Request, kind: type) -> bytes:
        if isinstance(request, kind):
            return request_bytes(request)
        is_class = isinstance(request, type)
        made: Any = request if is_class else type(request)
        actual = next((each for each in _METHODS if issubclass(made, each)), None)
        if actual is None:
            raise TypeError(f"{_METHODS[kind]}() takes a typed.{kind.__name__}, not {request!r}")
        what = "a class, not an instance" if is_class else f"a {actual.__name__}"
        raise TypeError(f"{made.__name__} is {what}: call {_METHODS[actual]}({made.__name__}(...))")

    def _with_timeout(self, name: str) -> Any:
        """Return a method that takes a timeout, which only built-in connections must have."""
        # Look at the type: a wrapper that forwards unknown attributes would be bypassed otherwise.
        if not hasattr(type(self._client), name):
            raise TypeError(f"timeout requires {name}(), which {self._client!r} does not have")
        return getattr(self._client, name)

    # For an async connection, these three return an awaitable.

    def _submit(self, command: Request, timeout: float | None) -> Any:
        data = self._encode(command, Command)
        if timeout is None:
            return self._client.execute(self._machine, data)
        return self._with_timeout("submit")(self._machine, data, timeout=timeout)

    def _read(
        self, query: Request, level: Level, max_age: float | None, timeout: float | None
    ) -> Any:
        data = self._encode(query, Query)
        if timeout is not None:
            read = self._with_timeout("read")
            return read(self._machine, data, level=level, max_age=max_age, timeout=timeout)
        if max_age is None:
            return self._client.query(self._machine, data, level)
        return self._client.query(self._machine, data, level, max_age)

    def _watch(self, watch: Request, timeout: float | None) -> Any:
        data = self._encode(watch, Watch)
        options = {} if timeout is None else {"timeout": timeout}
        return self._client.watch_once(self._machine, data, **options)

    def _result(self, request: Command[Any, R] | Query[Any, R] | Watch[Any, R], reply: Any) -> R:
        data = reply[1] if isinstance(reply, tuple | list) else reply.data
        try:
            result: R = result_form(type(request)).unpack(from_bytes(data))
            return result
        except Mismatch as fault:
            name = type(request).__name__
            raise AnswerInvalid(
                f"cannot decode the result of {name}; the replicas run a different release: {fault}"
            ) from None

    def _raise_if_not_known(self, request: Request, failure: CommandFailed) -> None:
        reason = getattr(failure, "reason", str(failure))
        if not reason.startswith(NOT_KNOWN):
            return
        name, wire = type(request).__name__, wire_name(type(request))
        stored = "" if wire == name else f" (wire name {wire!r})"
        error = RequestNotKnown(
            f"state machine {self._machine!r} does not know {name}{stored}"
            f"{reason.removeprefix(NOT_KNOWN)}. Nothing was applied. Either {name} is not listed in"
            " typed.Machine(...), or not every member runs code that knows it and its fields yet",
            getattr(failure, "slot", 0),
        )
        error.reason = reason
        raise error from None


class Client(_Calls):
    """An async client (trio or asyncio) for a typed state machine.

    Every method raises ``RequestInvalid`` before sending if a field does not match its annotation,
    ``RequestNotKnown`` if the state machine does not know the request, and ``CommandFailed`` if it
    rejects it. Errors of the underlying connection propagate unchanged.

    Args:
        client: The connection to the cluster, or ``node.client`` of an embedded node.
        machine: The name under which the cluster hosts the state machine.
    """

    def __init__(self, client: MachineClient, machine: str) -> None:
        super().__init__(client, machine)

    async def submit(self, command: Command[Any, R], *, timeout: float | None = None) -> R:
        """Apply a command exactly once, and return its result.

        Args:
            command: The command.
            timeout: The timeout in seconds. None uses the connection's default.
        """
        try:
            return self._result(command, await self._submit(command, timeout))
        except CommandFailed as failure:
            self._raise_if_not_known(command, failure)
            raise

    async def read(
        self,
        query: Query[Any, R],
        *,
        level: Level = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> R:
        """Run a query and return its result.

        Args:
            query: The query.
            level: The read consistency level, as for ``paxos.Client.read``.
            max_age: The maximum staleness in seconds, which is used instead of a level.
            timeout: The timeout in seconds. None uses the connection's default.
        """
        try:
            return self._result(query, await self._read(query, level, max_age, timeout))
        except CommandFailed as failure:
            self._raise_if_not_known(query, failure)
            raise

    async def watch(self, watch: Watch[Any, R], *, timeout: float | None = None) -> R:
        """Wait until a watch has an event, and return it.

        Args:
            watch: The watch.
            timeout: The timeout in seconds. None waits indefinitely.

        Raises:
            RequestRefused: The watch timed out.
        """
        try:
            return self._result(watch, await self._watch(watch, timeout))
        except CommandFailed as failure:
            self._raise_if_not_known(watch, failure)
            raise


class BlockingMachineClient(Protocol):
    """The connection interface of ``BlockingClient``, as implemented by ``paxos.blocking``.

    Timeouts, ``max_age`` and watches use further methods of ``paxos.blocking.Client``.
    """

    def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        """Replicate a command exactly once. Return the slot and the result."""
        ...

    def query(self, machine: str, query: bytes, level: Level = "linearizable") -> tuple[int, bytes]:
        """Run a query at a read consistency level. Return the slot and the response."""
        ...


class BlockingClient(_Calls):
    """A synchronous version of ``Client``. Each method blocks until the request finishes.

    Args:
        client: A connection from ``paxos.blocking``.
        machine: The name under which the cluster hosts the state machine.
    """

    def __init__(self, client: BlockingMachineClient, machine: str) -> None:
        super().__init__(client, machine)

    def submit(self, command: Command[Any, R], *, timeout: float | None = None) -> R:
        """Apply a command exactly once, and return its result; see ``Client.submit``."""
        try:
            return self._result(command, self._submit(command, timeout))
        except CommandFailed as failure:
            self._raise_if_not_known(command, failure)
            raise

    def read(
        self,
        query: Query[Any, R],
        *,
        level: Level = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> R:
        """Run a query and return its result; see ``Client.read``."""
        try:
            return self._result(query, self._read(query, level, max_age, timeout))
        except CommandFailed as failure:
            self._raise_if_not_known(query, failure)
            raise

    def watch(self, watch: Watch[Any, R], *, timeout: float | None = None) -> R:
        """Wait until a watch has an event, and return it; see ``Client.watch``."""
        try:
            return self._result(watch, self._watch(watch, timeout))
        except CommandFailed as failure:
            self._raise_if_not_known(watch, failure)
            raise
