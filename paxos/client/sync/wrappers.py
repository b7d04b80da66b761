"""Adapters that run async state machine clients in blocking code, without an event loop.

A state machine client awaits only the client that it wraps. ``AsyncAdapter`` exposes the blocking
client through async methods that block and never suspend, so each coroutine completes in a single
step.
"""

# ruff: noqa: ASYNC109 - a timeout ends the request with an outcome, which a cancel scope cannot do

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext
from functools import partial, update_wrapper
from typing import TYPE_CHECKING, Any, Concatenate, Self, cast

from paxos.client.bridge.requests import NO_TARGET, CallRequest, RequestFunction
from paxos.client.client import Answer, LevelName
from paxos.client.sync.interface import BlockingClient
from paxos.client.undoable import execute_or_undo
from paxos.core.errors import PaxosError
from paxos.core.ids import Slot

if TYPE_CHECKING:
    from paxos.client.leases import Leases
    from paxos.core.client.events import Done
    from statemachines.common.client import Undo
    from statemachines.recipes.protocols import Cleanup, KeptLease, RecipeClient


class AsyncAdapter:
    """An adapter that gives the blocking client the async interface of the trio client."""

    def __init__(self, client: BlockingClient) -> None:
        self._client = client

    def __repr__(self) -> str:
        return repr(self._client)

    async def submit(self, machine: str, command: bytes, *, timeout: float | None = None) -> Done:
        """Call ``Client.submit``."""
        return self._client.submit(machine, command, timeout=timeout)

    async def read(
        self,
        machine: str,
        query: bytes,
        *,
        level: LevelName = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> Answer:
        """Call ``Client.read``."""
        return self._client.read(machine, query, level=level, max_age=max_age, timeout=timeout)

    async def execute(self, machine: str, command: bytes) -> tuple[Slot, bytes]:
        """Call ``Client.execute``."""
        return self._client.execute(machine, command)

    async def execute_or_undo(
        self, machine: str, command: bytes, undo: Undo, *, timeout: float | None = None
    ) -> tuple[Slot, bytes]:
        """Like ``execute``, but undo the command on an interrupt; see ``UndoCapableClient``."""

        async def run_with_client(function: RequestFunction) -> Any:
            return self._client._client_thread().run_request(
                NO_TARGET, b"", partial(CallRequest, function)
            )

        return await execute_or_undo(run_with_client, machine, command, undo, timeout)

    async def query(
        self,
        machine: str,
        query: bytes,
        level: LevelName = "linearizable",
        max_age: float | None = None,
    ) -> tuple[Slot, bytes]:
        """Call ``Client.query``."""
        return self._client.query(machine, query, level, max_age)

    def start_query(
        self, machine: str, query: bytes
    ) -> Callable[[], Awaitable[tuple[Slot, bytes]]]:
        """Run a query now. As in the async clients, an error is raised with the result."""
        outcome: tuple[Slot, bytes] | PaxosError
        try:
            outcome = self._client.query(machine, query)
        except PaxosError as error:
            outcome = error

        async def result() -> tuple[Slot, bytes]:
            if isinstance(outcome, PaxosError):
                raise outcome
            return outcome

        return result

    async def watch_once(
        self, machine: str, query: bytes, *, timeout: float | None = None
    ) -> tuple[Slot, bytes]:
        """Call ``Client.watch_once``."""
        return self._client.watch_once(machine, query, timeout=timeout)

    async def read_barrier(self, *, timeout: float | None = None) -> Slot:
        """Call ``Client.read_barrier``."""
        return self._client.read_barrier(timeout=timeout)

    @property
    def leases(self) -> Leases:
        """The lease keeper, which runs in this process's client thread."""
        return self._client.leases

    async def wait_for_cleanup(self, cleanup: Cleanup) -> None:
        """Call ``Client.wait_for_cleanup``."""
        self._client.wait_for_cleanup(cleanup)

    def cancelled_with(self, _lease: KeptLease) -> AbstractContextManager[object]:
        """Return a no-op context manager, because a thread cannot be cancelled."""
        return nullcontext()


class SyncWrapper[T]:
    """The base class for blocking wrappers of async objects.

    Args:
        wrapped: The async object, which must use an ``AsyncAdapter`` as its client.
    """

    def __init__(self, wrapped: T) -> None:
        self._wrapped = wrapped

    def __repr__(self) -> str:
        return repr(self._wrapped)


def sync_method[T, **P, R](
    method: Callable[Concatenate[T, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[SyncWrapper[T], P], R]:
    """Turn an async method into a blocking method of a ``SyncWrapper``."""

    def call(self: SyncWrapper[T], /, *args: P.args, **kwargs: P.kwargs) -> R:
        return run_sync(method(self._wrapped, *args, **kwargs))

    update_wrapper(call, method)  # copies the docstring and signature
    return call


def sync_factory[**P, T, R](
    method: Callable[Concatenate[RecipeClient, P], T], wrap: Callable[[T], R]
) -> Callable[Concatenate[BlockingClient, P], R]:
    """Turn a factory method of the async clients into a method of the blocking client.

    Args:
        method: The async clients' method.
        wrap: Wraps its result for blocking use.
    """

    def call(self: BlockingClient, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return wrap(method(AsyncAdapter(self), *args, **kwargs))

    update_wrapper(call, method)
    return call


def run_sync[R](coroutine: Coroutine[Any, Any, R]) -> R:
    """Run a coroutine that uses an ``AsyncAdapter``, and so never suspends. Return its result."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return cast(R, stop.value)
    coroutine.close()
    raise RuntimeError("this coroutine needs an event loop, but the blocking client has none")


class SyncIterator[T]:
    """A blocking iterator over an async iterator. It can resume after an interrupted wait.

    Args:
        wrapped: The async iterator, which must use an ``AsyncAdapter`` as its client.
    """

    def __init__(self, wrapped: AsyncIterator[T]) -> None:
        self._wrapped = wrapped

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return run_sync(_await_next_item(self._wrapped))
        except StopAsyncIteration:
            raise StopIteration from None


async def _await_next_item[T](items: AsyncIterator[T]) -> T:
    return await anext(items)
