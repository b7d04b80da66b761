"""Async clients of state machines for plain threads: their coroutines, run without an event loop.

Such a client awaits its connection and nothing else. Over a connection that has done what is
awaited when it returns, its coroutines run to their end in one go.
"""

# ruff: noqa: ASYNC109 - a timeout here ends a request with an outcome; a cancel scope could not

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext
from functools import partial, update_wrapper
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Self, TypeVar, cast

from paxos.client.bridge.requests import NOWHERE, Ask, Call
from paxos.client.client import LevelName
from paxos.client.undoable import execute_or_undo
from paxos.core.ids import Slot

if TYPE_CHECKING:
    from paxos.client.leases import Leases
    from paxos.client.sync.client import Client
    from statemachines.common.client import Undo
    from statemachines.recipes.protocols import Cleanup, KeptLease, RecipeClient

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Port:
    """The blocking client as typed clients want it."""

    def __init__(self, client: Client) -> None:
        self._client = client

    async def execute(self, machine: str, command: bytes) -> tuple[Slot, bytes]:
        """Do what ``Client.execute`` does."""
        return self._client.execute(machine, command)

    async def execute_or_undo(self, machine: str, command: bytes, undo: Undo) -> tuple[Slot, bytes]:
        """As ``execute``; see ``statemachines.common.client.UndoingClient``."""

        async def in_client(ask: Ask) -> Any:
            return self._client._here().outcome(NOWHERE, b"", partial(Call, ask))

        return await execute_or_undo(in_client, machine, command, undo)

    async def query(
        self,
        machine: str,
        query: bytes,
        level: LevelName = "linearizable",
        max_age: float | None = None,
    ) -> tuple[Slot, bytes]:
        """Do what ``Client.query`` does."""
        return self._client.query(machine, query, level, max_age)

    async def watch_once(
        self, machine: str, query: bytes, *, timeout: float | None = None
    ) -> tuple[Slot, bytes]:
        """Do what ``Client.watch_once`` does."""
        return self._client.watch_once(machine, query, timeout=timeout)

    async def read_barrier(self, *, timeout: float | None = None) -> Slot:
        """Call ``Client.read_barrier``."""
        return self._client.read_barrier(timeout=timeout)

    @property
    def leases(self) -> Leases:
        """What renews the leases of this process's client, in its thread."""
        return self._client.leases

    async def wait_for_cleanup(self, cleanup: Cleanup) -> None:
        """Do what ``Client.wait_for_cleanup`` does."""
        self._client.wait_for_cleanup(cleanup)

    def cancelled_with(self, _lease: KeptLease) -> AbstractContextManager[object]:
        """Return a context that does nothing: nobody can cancel a thread."""
        return nullcontext()


class SyncWrapper(Generic[T_co]):
    """Has methods of an async client, and each returns when it is done.

    Args:
        awaited: That client, over a ``Port``.
    """

    def __init__(self, awaited: T_co) -> None:
        self._awaited = awaited


def synchronous(
    method: Callable[Concatenate[T, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[SyncWrapper[T], P], R]:
    """Return a method that does the same and returns when it is done."""

    def call(self: SyncWrapper[T], /, *args: P.args, **kwargs: P.kwargs) -> R:
        return finished(method(self._awaited, *args, **kwargs))

    update_wrapper(call, method)  # for help() and the like
    return call


def offered(
    method: Callable[Concatenate[RecipeClient, P], T], here: Callable[[T], R]
) -> Callable[Concatenate[Client, P], R]:
    """Return a method of the blocking client that makes what ``method`` makes, for threads.

    Args:
        method: That of the async clients.
        here: Makes of that what a thread can call.
    """

    def call(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return here(method(Port(self), *args, **kwargs))

    update_wrapper(call, method)
    return call


def finished(coroutine: Coroutine[Any, Any, R]) -> R:
    """Return what a coroutine over a ``Port`` gives: it never has to wait for an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(R, end.value)
    coroutine.close()
    raise RuntimeError("this coroutine waits for an event loop, and there is none here")


class Each(Generic[T_co]):
    """Iterates over what an async iterator gives. After an interrupted wait it goes on.

    Args:
        awaited: That iterator, over a ``Port``.
    """

    def __init__(self, awaited: AsyncIterator[T_co]) -> None:
        self._awaited = awaited

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T_co:
        return finished(_next(self._awaited))


async def _next(items: AsyncIterator[T]) -> T:
    return await anext(items)
