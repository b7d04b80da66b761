"""The client in an asyncio program: what ``paxos.open_client`` gives there.

Owns how an asyncio task waits for the client, which runs in a thread of its own. A cancelled call
ends as a cancelled call of the trio client does: a command that had not left never will, and one
that had is applied once or never.
"""

# ruff: noqa: ASYNC109 - a timeout here ends a request with an outcome; a cancel scope could not

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from functools import partial, update_wrapper
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar, cast

from paxos.client.argument_checks import check_one
from paxos.client.bridge.callbacks import CallsBack, call_back
from paxos.client.bridge.requests import (
    NOWHERE,
    Call,
    Commands,
    Instead,
    Many,
    Queries,
    Request,
    Single,
    Told,
    commands_to,
    queries_to,
)
from paxos.client.bridge.thread import ClientThread, Opening
from paxos.client.client import Answer, Callback, Client, LevelName
from paxos.client.freshness import freshness
from paxos.client.recipes import OffersRecipes
from paxos.client.undoable import execute_or_undo
from paxos.core.client_events import Done, Outcome
from paxos.core.ids import Slot

if TYPE_CHECKING:
    from paxos.client.leases import Leases
    from statemachines.common.client import Undo
    from statemachines.recipes.protocols import KeptLease

P = ParamSpec("P")
R = TypeVar("R")

_Ended = Callable[[Any, BaseException | None], None]
"""Takes what a request gave, or its error, in the asyncio loop."""


def _there(
    method: Callable[Concatenate[Client, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[AsyncioClient, P], Coroutine[Any, Any, R]]:
    """Return a method that has the trio client do it: the same arguments, results and errors."""

    async def call(self: AsyncioClient, /, *args: P.args, **kwargs: P.kwargs) -> R:
        instead = partial(Call, lambda client: method(client, *args, **kwargs))
        return cast(R, await self._outcome(NOWHERE, b"", instead))

    update_wrapper(call, method)  # for help() and the like
    return call


class AsyncioClient(CallsBack, OffersRecipes):
    """Has the methods of ``Client``, for the tasks of the asyncio loop in which it was opened."""

    def __init__(self, thread: ClientThread, *, has_node: bool = False) -> None:
        self._thread = thread
        self._has_node = has_node
        self._loop = asyncio.get_running_loop()
        self._wake_planned = False
        self._ended: deque[tuple[_Ended, Any, BaseException | None]] = deque()
        self._telling = False

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The URLs this client was given, each once."""
        return self._thread.client.endpoints

    @property
    def cluster(self) -> str:
        """The id of the cluster, as given or as the first replica said; empty before."""
        return self._thread.client.cluster

    @property
    def seen_through(self) -> Slot:
        """The highest slot that any answer so far reflected."""
        return self._thread.client.seen_through

    # Those that programs call most: these cost no task in the client's thread.

    async def submit(self, machine: str, command: bytes, *, timeout: float | None = None) -> Done:
        """Have one command applied, exactly once; see ``Client.submit``."""
        check_one(machine, command, "command")
        done: Done = await self._outcome(commands_to(machine, timeout), command)
        return done

    async def read(
        self,
        machine: str,
        query: bytes,
        *,
        level: LevelName = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> Answer:
        """Ask a state machine; see ``Client.read``."""
        check_one(machine, query, "query")
        wanted = freshness(level, max_age)
        if max_age and self._has_node:
            await asyncio.sleep(0)  # a task that reads in a loop must not keep others from running
            if (here := self._thread.read_here(machine, query, max_age)) is not None:
                return here
        answer: Answer = await self._outcome(queries_to(machine, timeout, wanted), query)
        return answer

    async def submit_many(
        self, machine: str, commands: Sequence[bytes], *, timeout: float | None = None
    ) -> list[Outcome]:
        """Have several commands applied, in order; see ``Client.submit_many``."""
        if not len(commands):
            return []
        instead = partial(Many, commands_to(machine, timeout), commands)
        return cast("list[Outcome]", await self._outcome(NOWHERE, b"", instead))

    read_many = _there(Client.read_many)
    watch_once = _there(Client.watch_once)
    read_barrier = _there(Client.read_barrier)
    status = _there(Client.status)
    members_status = _there(Client.members_status)
    explain = _there(Client.explain)
    governing = _there(Client.governing)
    reconfigure = _there(Client.reconfigure)
    transfer_leader = _there(Client.transfer_leader)
    take_snapshot = _there(Client.take_snapshot)
    backup = _there(Client.backup)
    wait_for_cleanup = _there(Client.wait_for_cleanup)

    async def execute(self, machine: str, command: bytes) -> tuple[Slot, bytes]:
        """As ``submit``, for a state machine's own client: the slot and the result."""
        check_one(machine, command, "command")
        done: Done = await self._outcome(commands_to(machine, None), command)
        return done.slot, done.data

    async def execute_or_undo(self, machine: str, command: bytes, undo: Undo) -> tuple[Slot, bytes]:
        """As ``execute``; see ``statemachines.common.client.UndoingClient``."""
        return await execute_or_undo(
            lambda ask: self._outcome(NOWHERE, b"", partial(Call, ask)), machine, command, undo
        )

    async def query(
        self,
        machine: str,
        query: bytes,
        level: LevelName = "linearizable",
        max_age: float | None = None,
    ) -> tuple[Slot, bytes]:
        """As ``read``, for a state machine's own client: the slot and the answer."""
        return await self.read(machine, query, level=level, max_age=max_age)

    @property
    def leases(self) -> Leases:
        """What renews the leases of this client, in its thread; see ``Client.leases``."""
        return self._thread.client.leases

    def cancelled_with(self, lease: KeptLease) -> AbstractContextManager[object]:
        """Return a context whose body is cancelled when ``lease`` is lost."""
        from paxos.client.aio.lease_scope import CancelledBody

        return CancelledBody(lease)

    # --- there ----------------------------------------------------------------------------------

    async def _outcome(
        self, to: Commands | Queries, item: bytes, instead: Instead | None = None
    ) -> Any:
        """Hand over a command or query, or something ``instead``, and wait for its end."""
        future: asyncio.Future[Any] = self._loop.create_future()
        awaited = _Awaited(to, item, future, self._note)
        request = awaited if instead is None else instead(awaited.tell)
        self._begin(request)
        try:
            return await future
        except asyncio.CancelledError:
            self._thread.give_up(request)
            raise

    def _begin_many(
        self, to: Commands | Queries, items: Sequence[bytes], callback: Callback
    ) -> None:
        for position, item in enumerate(items):
            ended = partial(call_back, callback, position)
            self._begin(Told(to, item, partial(self._note, ended)))

    def _begin(self, request: Request) -> None:
        self._thread.check_process()
        if asyncio.get_running_loop() is not self._loop:
            raise RuntimeError(
                "this client belongs to the asyncio loop in which it was opened:"
                " call it there, or open a client here"
            )
        self._thread.hand_over(request)
        if not self._wake_planned:
            # After the tasks that are ready now, so that what they ask leaves together.
            self._wake_planned = True
            self._loop.call_soon(self._wake)

    def _wake(self) -> None:
        self._wake_planned = False
        self._thread.wake()

    # --- and back -------------------------------------------------------------------------------

    def _note(self, ended: _Ended, value: Any, error: BaseException | None) -> None:
        """Take how a request ended, in the client's thread."""
        self._ended.append((ended, value, error))
        if not self._telling:
            self._telling = True
            self._thread.after_this(self._wake_loop)

    def _wake_loop(self) -> None:
        try:
            self._loop.call_soon_threadsafe(self._tell)
        except RuntimeError:
            pass  # the loop is closed: nobody is left who could wait

    def _tell(self) -> None:
        self._telling = False
        while self._ended:
            ended, value, error = self._ended.popleft()
            ended(value, error)


class _Awaited(Single):
    """What a task waits for. Called, in the asyncio loop, it wakes that task."""

    __slots__ = ("_future", "_note")

    def __init__(
        self,
        to: Commands | Queries,
        item: bytes,
        future: asyncio.Future[Any],
        note: Callable[[_Ended, Any, BaseException | None], None],
    ) -> None:
        self.to, self.item, self.token = to, item, 0
        self._future, self._note = future, note

    def tell(self, value: Any, error: BaseException | None) -> None:
        self._note(self, value, error)

    def __call__(self, value: Any, error: BaseException | None) -> None:
        if self._future.done():
            return  # its task was cancelled
        if error is None:
            self._future.set_result(value)
        else:
            self._future.set_exception(error)


@asynccontextmanager
async def opened(opening: Opening, *, alone: bool = False) -> AsyncIterator[Client]:
    """Run a client in a thread of its own, and what makes it an asyncio client here.

    Args:
        opening: Opens the client, there.
        alone: See ``ClientThread``.
    """
    thread = ClientThread(opening, alone=alone)
    try:
        await asyncio.wrap_future(thread.started)
        # It has what a program calls of a Client, with the same types; a test compares them.
        yield cast(Client, AsyncioClient(thread))
    finally:
        thread.stop()
        await asyncio.wrap_future(thread.ended)
