"""A node in a thread of its own, with a trio run there: beside asyncio and plain threads.

Its client works in that thread too. Owns the way there and back, and how the program hears of the
node's end. It guards that no error that ends a node is lost, and that nobody waits for ever.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import Future, wait
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from types import TracebackType
from typing import Any, Self, TypeVar, cast

import trio

from paxos.client.aio.client import AsyncioClient
from paxos.client.bridge.requests import Call
from paxos.client.bridge.thread import ClientThread
from paxos.client.client import Client
from paxos.client.sync.client import Client as BlockingClient
from paxos.core.ids import NodeId, Slot
from paxos.core.replica import ReplicaStatus
from paxos.errors import OutcomeUnknown, RequestRefused
from paxos.logging.setup import logger
from paxos.runtime.node import Node
from paxos.runtime.removal import Removal

R = TypeVar("R")

OpenNode = Callable[[], AbstractAsyncContextManager[Node]]
"""Opens a node that has a client, in the thread's own trio run."""

STOP_TIMEOUT_S = 4.0
"""How long a program waits for a node to end. What was acknowledged is durable already."""

_ENDED = (OutcomeUnknown, RequestRefused)
"""What a request is told if the node ends meanwhile, or has ended."""


class _Opening:
    """Opens a node for a ``ClientThread``, which serves the node's client."""

    def __init__(self, open_here: OpenNode) -> None:
        self._open_here = open_here
        self._scope = trio.CancelScope()
        self._is_abandoned = False
        self.token: trio.lowlevel.TrioToken | None = None
        self.node: Node
        """The node, once it is open."""

    @asynccontextmanager
    async def __call__(self) -> AsyncIterator[Client]:
        # The token is set before the flag is read, and ``abandon`` does both the other way round:
        # so one of the two sees the other.
        self.token = trio.lowlevel.current_trio_token()
        if not self._is_abandoned:
            with self._scope:
                async with self._open_here() as self.node:
                    threading.current_thread().name = f"paxos node {self.node.id}"
                    yield self.node.client
                    return
        raise RequestRefused("nobody waits for this node any more")

    def abandon(self) -> None:
        """End a node for which nobody waits any more, open or not. May be called in any thread."""
        self._is_abandoned = True
        if self.token is not None:
            with suppress(trio.RunFinishedError):
                self.token.run_sync_soon(self._scope.cancel)


class _NodeElsewhere:
    """What programs see of a node in another thread, whatever they wait with."""

    def __init__(self, opening: _Opening, thread: ClientThread) -> None:
        self._thread = thread
        self._token = opening.token
        self._node = node = opening.node
        self.id = node.id
        """This node's id."""
        self.part = node.part
        """What the node takes part in, as it was started."""
        self.url = node.url
        """Where the node listens; the port that was really bound."""
        thread.ended.add_done_callback(self._log_failure)

    @property
    def applied_through(self) -> Slot:
        """The last slot that this node's state machines reflect."""
        return self._read(lambda: self._node.applied_through)

    def status(self) -> dict[str, Any]:
        """Return what ``paxos status`` shows of this node."""
        return self._read(self._node.status)

    def _read(self, function: Callable[[], R]) -> R:
        """Call a function in the node's thread, between two of its passes."""
        self._thread.check_process()
        try:
            return trio.from_thread.run_sync(function, trio_token=self._token)
        except trio.RunFinishedError:
            self._wait_for_end()
            raise RequestRefused("the node is closed") from None

    def _begin(self, ask: Callable[[], Awaitable[R]]) -> tuple[Call, Future[R]]:
        """Have something awaited in the node's thread."""
        self._thread.check_process()
        self._thread.check_waiting()
        future: Future[R] = Future()
        future.set_running_or_notify_cancel()  # who stops waiting for it does not cancel it

        def tell(value: Any, error: BaseException | None) -> None:
            if error is None:
                future.set_result(value)
            else:
                future.set_exception(error)

        call = Call(lambda _: ask(), tell)
        self._thread.hand_over(call)
        self._thread.wake()
        return call, future

    def _wait_for_end(self) -> None:
        """Wait for the node's end, and raise what ended it if its program did not."""
        if not wait((self._thread.ended,), STOP_TIMEOUT_S).done:
            raise self._too_late()
        self._thread.ended.result()

    def _too_late(self) -> TimeoutError:
        return TimeoutError(
            f"node {self.id} has not ended within {STOP_TIMEOUT_S:g} s. Its data directory stays in"
            " use until it has, or until this process ends"
        )

    def _log_failure(self, ended: Future[None]) -> None:
        """Tell also a program that never looks at its node."""
        error = ended.exception()
        if error is not None:
            logger(node=self.id).error("node failed", why=f"{type(error).__name__}: {error}")


# --- asyncio --------------------------------------------------------------------------------------


class AsyncioNode(_NodeElsewhere):
    """Has the methods of ``Node``, for the tasks of the asyncio loop in which it was opened.

    ``status`` and ``applied_through`` hold the loop up until the node has answered: for some
    milliseconds, unless its disk hangs.
    """

    def __init__(self, opening: _Opening, thread: ClientThread) -> None:
        super().__init__(opening, thread)
        self.client = cast(Client, AsyncioClient(thread, has_node=True))
        """A client of the node's cluster, whose reads this node answers."""

    async def wait_applied(self, slot: Slot) -> None:
        """Wait until this node's state machines reflect ``slot``."""
        await self._there(lambda: self._node.wait_applied(slot))

    async def wait_leader(self) -> NodeId:
        """Wait until this node knows of a leader; return it, a hint like any other."""
        return await self._there(self._node.wait_leader)

    async def wait_status(self, condition: Callable[[ReplicaStatus], bool]) -> None:
        """Wait until a condition holds, which is called in the node's thread; see ``Node``."""
        await self._there(lambda: self._node.wait_status(condition))

    async def released(self) -> Removal:
        """Wait until this node was removed and nobody needs it any more; see ``Node``."""
        return await self._there(self._node.released)

    async def _there(self, ask: Callable[[], Awaitable[R]]) -> R:
        call, future = self._begin(ask)
        try:
            return await asyncio.wrap_future(future)
        except asyncio.CancelledError:
            self._thread.give_up(call)
            raise
        except _ENDED:
            await self.ended()
            raise

    async def ended(self) -> None:
        """Wait for the node's end, and raise what ended it if its program did not."""
        ended = asyncio.wrap_future(self._thread.ended)
        if not (await asyncio.wait((ended,), timeout=STOP_TIMEOUT_S))[0]:
            raise self._too_late()
        ended.result()


@asynccontextmanager
async def beside_asyncio(open_here: OpenNode) -> AsyncIterator[AsyncioNode]:
    """Run a node in a thread of its own while an asyncio task is in the context.

    If the node fails, the body is cancelled and the error is raised.
    """
    opening = _Opening(open_here)
    thread = ClientThread(opening)
    try:
        await asyncio.wrap_future(thread.started)
    except BaseException:
        opening.abandon()
        raise
    node = AsyncioNode(opening, thread)
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None
    in_body, is_cancelled = True, False

    def cancel() -> None:
        nonlocal is_cancelled
        is_cancelled = in_body and task.cancel()

    def note_end(ended: Future[None]) -> None:  # in the node's thread
        if ended.exception() is not None:
            with suppress(RuntimeError):  # the loop is closed: its tasks are over
                loop.call_soon_threadsafe(cancel)

    thread.ended.add_done_callback(note_end)
    try:
        yield node
    finally:
        in_body = False
        if is_cancelled:
            task.uncancel()
        thread.stop()
        await node.ended()


# --- plain threads --------------------------------------------------------------------------------


class BlockingNode(_NodeElsewhere):
    """Has the methods of ``Node``, for any thread: each returns when it is done.

    Made by ``paxos.embedding.open_blocking``.
    """

    def __init__(self, open_here: OpenNode) -> None:
        opening = _Opening(open_here)
        try:
            self.client = _LentClient(opening, reopens=False)
            """A client of the node's cluster, whose reads this node answers."""
        except BaseException:
            opening.abandon()
            raise
        super().__init__(opening, self.client.thread)

    def wait_applied(self, slot: Slot) -> None:
        """Return once this node's state machines reflect ``slot``."""
        self._there(lambda: self._node.wait_applied(slot))

    def wait_leader(self) -> NodeId:
        """Return the leader, a hint like any other, once this node knows of one."""
        return self._there(self._node.wait_leader)

    def wait_status(self, condition: Callable[[ReplicaStatus], bool]) -> None:
        """Return once a condition holds, which is called in the node's thread; see ``Node``."""
        self._there(lambda: self._node.wait_status(condition))

    def released(self) -> Removal:
        """Return once this node was removed and nobody needs it any more; see ``Node``."""
        return self._there(self._node.released)

    def _there(self, ask: Callable[[], Awaitable[R]]) -> R:
        call, future = self._begin(ask)
        try:
            return future.result()
        except _ENDED:
            self._wait_for_end()
            raise
        finally:
            if not future.done():
                self._thread.give_up(call)  # interrupted

    def close(self) -> None:
        """Stop the node. May be called again.

        Raises:
            PaxosError: What ended the node before, if it was not this.
            TimeoutError: The node did not end within ``STOP_TIMEOUT_S``.
        """
        self._thread.check_process()
        self._thread.stop()
        self._wait_for_end()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            self.close()
        except Exception as failure:
            if failure is not error:
                raise


class _LentClient(BlockingClient):
    """A client that ends with its node, and not before."""

    @property
    def thread(self) -> ClientThread:
        """Where it runs."""
        return self._here()

    def close(self) -> None:
        """Do nothing: the node closes it."""
