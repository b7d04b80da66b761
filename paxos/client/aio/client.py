"""The asyncio client, which ``paxos.open_client`` returns in an asyncio program.

It passes requests to a trio client in a background thread, and awaits the results as futures.
Cancellation works as in the trio client: an unsent command is never sent, and a command that was
already sent is applied once or not at all.
"""

# ruff: noqa: ASYNC109 - a timeout ends the request with an outcome, which a cancel scope cannot do

from __future__ import annotations

import asyncio
import operator
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from functools import partial, update_wrapper
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar, cast

from paxos.client.argument_checks import checked_many, checked_one
from paxos.client.bridge.facade import ClientFacade, call_back
from paxos.client.bridge.requests import (
    NOWHERE,
    Call,
    CallbackRequest,
    Commands,
    Immediate,
    Instead,
    Many,
    Queries,
    Request,
    Single,
    commands_to,
    queries_to,
)
from paxos.client.bridge.thread import ClientThread, Opening
from paxos.client.client import Answer, Callback, Client, LevelName
from paxos.client.freshness import freshness
from paxos.client.recipes import OffersRecipes
from paxos.client.undoable import execute_or_undo
from paxos.core.client import check_name
from paxos.core.client_events import Done, Failed, Outcome, Refused, Unknown
from paxos.core.errors import PaxosError
from paxos.core.ids import Slot

if TYPE_CHECKING:
    import trio

    from statemachines.common.client import Undo
    from statemachines.recipes.protocols import KeptLease

P = ParamSpec("P")
R = TypeVar("R")

_Ended = Callable[[Any, BaseException | None], None]
"""A callback that receives a request's result or error, in the asyncio loop."""


def _in_thread(
    method: Callable[Concatenate[Client, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[AsyncioClient, P], Coroutine[Any, Any, R]]:
    """Wrap a trio client method so that it runs in the client thread and asyncio can await it."""

    async def call(self: AsyncioClient, /, *args: P.args, **kwargs: P.kwargs) -> R:
        instead = partial(Call, lambda client: method(client, *args, **kwargs))
        return cast(R, await self._outcome(NOWHERE, b"", instead))

    update_wrapper(call, method)  # copies the docstring and signature
    return call


@Client.register
class AsyncioClient(ClientFacade, OffersRecipes):
    """The methods of ``paxos.Client``, for tasks of the asyncio loop that opened the client."""

    def __init__(self, thread: ClientThread, *, has_node: bool = False) -> None:
        self._thread = thread
        self._has_node = has_node
        self._loop = asyncio.get_running_loop()
        self._wake_planned = False
        self._ended: deque[tuple[_Ended, Any, BaseException | None]] = deque()
        self._telling = False

    def __repr__(self) -> str:
        return self._thread.client._describe("paxos.Client")

    # The most frequent calls have a fast path that starts no task in the client thread.

    async def submit(self, machine: str, command: bytes, *, timeout: float | None = None) -> Done:
        """Submit a command and wait for its result; see ``Client.submit``."""
        command = checked_one(machine, command, "command")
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
        """Query a state machine; see ``Client.read``."""
        query = checked_one(machine, query, "query")
        wanted = freshness(level, max_age)
        if max_age and self._has_node:
            await asyncio.sleep(0)  # a task that reads in a loop must not starve other tasks
            if (here := self._thread.read_here(machine, query, max_age)) is not None:
                return here
        answer: Answer = await self._outcome(queries_to(machine, timeout, wanted), query)
        return answer

    async def submit_many(
        self, machine: str, commands: Sequence[bytes], *, timeout: float | None = None
    ) -> list[Outcome]:
        """Submit several commands in order; see ``Client.submit_many``."""
        if not len(commands):
            return []
        commands = checked_many(machine, commands, "command")
        instead = partial(Many, commands_to(machine, timeout), commands)
        return cast("list[Outcome]", await self._outcome(NOWHERE, b"", instead))

    async def read_many(
        self,
        machine: str,
        queries: Sequence[bytes],
        *,
        level: LevelName = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> list[Outcome]:
        """Send several queries at once; see ``Client.read_many``."""
        queries = checked_many(machine, queries, "query")
        return await self._read_many(
            machine, queries, level=level, max_age=max_age, timeout=timeout
        )

    async def watch_once(
        self, machine: str, query: bytes, *, timeout: float | None = None
    ) -> Answer:
        """Wait until a state machine has an event for ``query``; see ``Client.watch_once``."""
        query = checked_one(machine, query, "query")
        return await self._watch_once(machine, query, timeout=timeout)

    _read_many = _in_thread(Client.read_many)
    _watch_once = _in_thread(Client.watch_once)
    read_barrier = _in_thread(Client.read_barrier)
    status = _in_thread(Client.status)
    members_status = _in_thread(Client.members_status)
    explain = _in_thread(Client.explain)
    governing = _in_thread(Client.governing)
    reconfigure = _in_thread(Client.reconfigure)
    transfer_leader = _in_thread(Client.transfer_leader)
    take_snapshot = _in_thread(Client.take_snapshot)
    backup = _in_thread(Client.backup)
    end_leases = _in_thread(Client.end_leases)
    wait_for_cleanup = _in_thread(Client.wait_for_cleanup)

    async def execute(self, machine: str, command: bytes) -> tuple[Slot, bytes]:
        """Like ``submit``, but return ``(slot, result)``. State machine clients call this."""
        command = checked_one(machine, command, "command")
        done: Done = await self._outcome(commands_to(machine, None), command)
        return done.slot, done.data

    async def execute_or_undo(
        self, machine: str, command: bytes, undo: Undo, *, timeout: float | None = None
    ) -> tuple[Slot, bytes]:
        """Like ``execute``, but undo the command on cancellation; see ``UndoingClient``."""
        return await execute_or_undo(self._in_client, machine, command, undo, timeout)

    async def _in_client(self, ask: Callable[[Client], Awaitable[Any]]) -> Any:
        """Run a function with the trio client, in the client thread."""
        return await self._outcome(NOWHERE, b"", partial(Call, ask))

    async def query(
        self,
        machine: str,
        query: bytes,
        level: LevelName = "linearizable",
        max_age: float | None = None,
    ) -> tuple[Slot, bytes]:
        """Like ``read``, but typed as ``(slot, result)``. State machine clients call this."""
        return await self.read(machine, query, level=level, max_age=max_age)

    def start_query(self, machine: str, query: bytes) -> Callable[[], Awaitable[Answer]]:
        """Send a linearizable query now; see ``Client.start_query``."""
        query = checked_one(machine, query, "query")
        check_name(machine)  # an error in the client thread would stop the client
        started: list[Callable[[], Awaitable[Answer]]] = []
        self._begin(Immediate(lambda client: started.append(client.start_query(machine, query))))
        self._thread.wake()  # now, because the caller may block the loop to make a write
        return partial(self._outcome, NOWHERE, b"", partial(Call, lambda _: started[0]()))

    def cancelled_with(self, lease: KeptLease) -> AbstractContextManager[object]:
        """Return a context manager that cancels its body when ``lease`` is lost."""
        from paxos.client.aio.lease_scope import CancelledBody

        return CancelledBody(lease)

    def error(self, outcome: Failed | Refused | Unknown) -> PaxosError:
        """Return the exception that ``submit`` raises for ``outcome``."""
        return self._thread.client.error(outcome)

    def saw(self, slot: Slot) -> None:
        """Make later session reads and watches reflect at least ``slot``."""
        slot = operator.index(slot)  # an error in the client thread would stop the client
        self._begin(Immediate(lambda client: client.saw(slot)))

    def move(self, url: str) -> None:
        """Switch to the replica at ``url``, including for requests that are in flight."""
        self._begin(Immediate(lambda client: client.move(url)))

    def rest(self) -> None:
        """Close the connection if no request is pending. The next request reconnects."""
        self._begin(Immediate(Client.rest))

    def close(self) -> None:
        """Close the connection, and complete all pending requests with an unknown outcome."""
        self._begin(Immediate(Client.close))

    async def run(self, nursery: trio.Nursery) -> None:
        """Raise ``RuntimeError``, as ``Client.run`` does for a client that is open."""
        raise RuntimeError("the client is already running")

    # --- requests to the client thread ------------------------------------------------------------

    def _client_thread(self) -> ClientThread:
        return self._thread

    async def _outcome(
        self, to: Commands | Queries, item: bytes, instead: Instead | None = None
    ) -> Any:
        """Queue a request and await its result.

        The request is the command or query ``item``. If the ``instead`` factory is given, the
        request that it builds is queued in place of ``item``.
        """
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
            self._begin(CallbackRequest(to, item, partial(self._note, ended)))

    def _begin(self, request: Request) -> None:
        self._thread.check_process()
        if asyncio.get_running_loop() is not self._loop:
            raise RuntimeError(
                "this client belongs to the asyncio loop in which it was opened:"
                " call it there, or open a client here"
            )
        self._thread.enqueue(request)
        if not self._wake_planned:
            # Wake the thread after the ready tasks have run, so that their requests are batched.
            self._wake_planned = True
            self._loop.call_soon(self._wake)

    def _wake(self) -> None:
        self._wake_planned = False
        self._thread.wake()

    # --- results from the client thread -----------------------------------------------------------

    def _note(self, ended: _Ended, value: Any, error: BaseException | None) -> None:
        """Queue a result for delivery to the asyncio loop. This runs in the client thread."""
        self._ended.append((ended, value, error))
        if not self._telling:
            self._telling = True
            self._thread.after_this(self._wake_loop)

    def _wake_loop(self) -> None:
        try:
            self._loop.call_soon_threadsafe(self._tell)
        except RuntimeError:
            pass  # the loop is closed, so no task is waiting

    def _tell(self) -> None:
        self._telling = False
        while self._ended:
            ended, value, error = self._ended.popleft()
            ended(value, error)


class _Awaited(Single):
    """A request that an asyncio task awaits. Calling this object in the loop wakes the task."""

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
    """Start a client thread, and yield an asyncio client that uses it.

    Args:
        opening: Opens the trio client in that thread.
        alone: See ``ClientThread``.
    """
    thread = ClientThread(opening, alone=alone)
    try:
        await asyncio.wrap_future(thread.started)
        # AsyncioClient has the same public methods and signatures as Client. A test checks this.
        yield cast(Client, AsyncioClient(thread))
    finally:
        thread.stop()
        await asyncio.wrap_future(thread.ended)
