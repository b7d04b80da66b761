"""The deadline of a recipe call, which applies to every request that the call makes.

The client retries a request across failovers until its timeout. Giving each request the time that
the call has left therefore makes the call outlast a shorter outage, and end during a longer one.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from paxos.errors import NoReplicaReachable, OutcomeUnknown, RequestRefused
from statemachines.common.client import Level, Undo
from statemachines.recipes.protocols import RecipeClient

CALL_TIMEOUT_S_MIN = 2.0
"""The time that a call with a shorter ``wait`` still has to connect and get its responses."""

REQUEST_TIMEOUT_S_MIN = 1.0
"""The time that a request still has at the deadline, when a call takes what is available."""


class ResponseTimeout(TimeoutError):
    """The cluster did not respond before the deadline.

    Each subclass is also the error of the request that failed, so callers can catch either.
    """

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), self.args, self.__dict__


class _RefusedTimeout(RequestRefused, ResponseTimeout):
    __reduce__ = ResponseTimeout.__reduce__


class _UnreachableTimeout(NoReplicaReachable, ResponseTimeout):
    __reduce__ = ResponseTimeout.__reduce__


class _UnknownOutcomeTimeout(OutcomeUnknown, ResponseTimeout):
    __reduce__ = ResponseTimeout.__reduce__


class DeadlineClient:
    """A client wrapper whose requests raise ``TimeoutError`` at a deadline.

    Args:
        client: The client to wrap.
        wait: The seconds from now until the deadline.
        description: A description of the awaited resource, for the error message.
    """

    def __init__(self, client: RecipeClient, wait: float, description: str) -> None:
        self._client = client
        self._now = client.leases.now
        self._deadline = self._now() + max(0.0, wait)
        self._request_deadline = max(self._deadline, self._now() + CALL_TIMEOUT_S_MIN)
        self._timeout_message = f"timed out waiting for {description}"

    async def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        """Submit a command; see ``MachineClient``."""
        with self._request_timeout() as timeout:
            result = await self._client.submit(machine, command, timeout=timeout)
        return result.slot, result.data

    async def execute_or_undo(self, machine: str, command: bytes, undo: Undo) -> tuple[int, bytes]:
        """Submit a command that is undone on cancellation; see ``UndoCapableClient``."""
        if not hasattr(type(self._client), "execute_or_undo"):  # as in ``Calls.execute_or_undo``
            return await self.execute(machine, command)
        with self._request_timeout() as timeout:
            return await self._client.execute_or_undo(machine, command, undo, timeout=timeout)

    async def query(
        self, machine: str, query: bytes, level: Level = "linearizable"
    ) -> tuple[int, bytes]:
        """Run a query; see ``MachineClient``."""
        with self._request_timeout() as timeout:
            return await self._client.read(machine, query, level=level, timeout=timeout)

    async def watch_once(self, machine: str, query: bytes) -> tuple[int, bytes]:
        """Wait for a watch event until the deadline; see ``MachineClient``."""
        if (remaining := self._deadline - self._now()) > 0:
            try:
                return await self._client.watch_once(machine, query, timeout=remaining)
            except RequestRefused:
                if self._now() < self._deadline:
                    raise
        raise TimeoutError(self._timeout_message)

    @contextmanager
    def _request_timeout(self) -> Iterator[float]:
        """Provide a request's timeout, and convert the error that ends the request at that time."""
        started_at = self._now()
        timeout = max(self._request_deadline - started_at, REQUEST_TIMEOUT_S_MIN)
        try:
            yield timeout
        except (RequestRefused, OutcomeUnknown) as error:
            if self._now() < self._deadline:
                raise
            text = f"{self._timeout_message}: {error}"
            if isinstance(error, OutcomeUnknown):
                raise _UnknownOutcomeTimeout(text, error.request) from None
            kind = _UnreachableTimeout if isinstance(error, NoReplicaReachable) else _RefusedTimeout
            raise kind(text) from None
