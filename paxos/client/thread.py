"""A client in a thread of its own, for callers who are in no trio run: asyncio and plain threads.

Owns that thread, its trio run, and the way there and back. It guards that whoever asks is told
once, whatever becomes of the client: done, refused or unknown, and never left waiting. How callers
wait is theirs: see ``paxos.client.asyncio_client`` and ``paxos.blocking``.

Why a thread: with 64 writes under way, asyncio tasks write as fast through it as trio tasks do, and
0.86 times as fast with trio as a guest of their loop, which would help no plain thread. Client and
transports written for anyio would put it under every trio program too. ``python -m
benchmarks.ways_of_calling`` measures what there is.
"""

from __future__ import annotations

import atexit
import os
import threading
import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from typing import Any, NamedTuple

import trio

from paxos.client.client import Answer, Callback, Client
from paxos.client.freshness import Freshness
from paxos.client.outcomes import OutcomeUnknown, RequestRefused
from paxos.core.client import Done, Outcome, Refused, Unknown
from paxos.runtime.errors import plain_errors

Opening = Callable[[], AbstractAsyncContextManager[Client]]
"""Opens the client, in the thread's own trio run."""

Tell = Callable[[Any, BaseException | None], None]
"""Takes what the client gave, or its error. Called once, in the client's thread."""

EXIT_S = 5.0
"""How long a program that forgot to close its client waits for it at its end."""


class Commands(NamedTuple):
    """Where commands go. Neighbours for which it is the same are submitted together."""

    machine: str
    timeout: float | None
    plain: bool = False
    """Tell the outcome as it is, whatever it is."""

    def begin(self, client: Client, items: Sequence[bytes], callback: Callback) -> Sequence[int]:
        """Submit ``items``."""
        return client.begin_commands(self.machine, items, callback, self.timeout)

    def end(self, client: Client, outcome: Outcome, tell: Tell) -> None:
        """Tell what ``Client.submit`` would have returned or raised."""
        if self.plain or isinstance(outcome, Done):
            tell(outcome, None)
        else:
            tell(None, client.error(outcome))


class Queries(NamedTuple):
    """Where queries go, as ``Commands``."""

    machine: str
    timeout: float | None
    wanted: Freshness
    plain: bool = False

    def begin(self, client: Client, items: Sequence[bytes], callback: Callback) -> Sequence[int]:
        """Ask ``items``."""
        return client.begin_queries(self.machine, items, callback, self.wanted, self.timeout)

    def end(self, client: Client, outcome: Outcome, tell: Tell) -> None:
        """Tell what ``Client.read`` would have returned or raised."""
        if self.plain:
            tell(outcome, None)
        elif isinstance(outcome, Done):
            tell(Answer.of(outcome), None)
        elif isinstance(outcome, Unknown):
            tell(None, client.error(Refused(outcome.reason)))  # a read has no effect
        else:
            tell(None, client.error(outcome))


class Single:
    """One command or query on its way."""

    __slots__ = ("item", "tell", "to", "token")

    def __init__(self, to: Commands | Queries, item: bytes, tell: Tell) -> None:
        self.to = to
        self.item = item
        self.tell = tell
        self.token = -1  # until the client has it

    def give_up(self, client: Client) -> None:
        """Have the client forget it."""
        client.give_up((self.token,))


class Call:
    """Anything else that is asked of the client: a task of its own."""

    __slots__ = ("_ask", "_scope", "tell")

    def __init__(self, ask: Callable[[Client], Awaitable[Any]], tell: Tell) -> None:
        self._ask = ask
        self._scope = trio.CancelScope()
        self.tell = tell

    async def run(self, client: Client) -> None:
        """Ask, and tell what came of it."""
        with self._scope:
            try:
                answer = await self._ask(client)
            except trio.Cancelled:
                # Whoever gave it up does not listen; all others must hear that nothing comes.
                self.tell(None, OutcomeUnknown("the client was closed before the answer came"))
                raise
            except Exception as error:  # noqa: BLE001 - it is the caller's, and is raised there
                self.tell(None, error)
            else:
                self.tell(answer, None)

    def give_up(self, _: Client) -> None:
        """Cancel it."""
        self._scope.cancel()


Request = Single | Call


class ClientThread:
    """Runs a client until it is stopped. Every method that callers use is safe anywhere.

    Args:
        opening: Opens the client.
        alone: Nothing but the client runs there, no replica. Then single requests need no event
            loop: callers ring the client, which waits on its own socket.
    """

    def __init__(self, opening: Opening, *, alone: bool = False) -> None:
        self._alone = alone
        self._calls = 0  # that run
        self._later: list[Callable[[], object]] = []  # for the end of this pass
        self.process = os.getpid()
        """Where the thread is: a forked process has a copy of this object, and no such thread."""
        self.started: Future[Client] = Future()
        """The client once it is open, or why it cannot be."""
        self.ended: Future[None] = Future()
        """Done once everything is closed; with what ended the client if nobody stopped it."""
        for future in (self.started, self.ended):
            future.set_running_or_notify_cancel()  # who stops waiting for it does not cancel it
        self._opening = opening
        # Bounded by the callers: each waits for its own request. The client bounds those it has.
        self._asked: deque[Request] = deque()
        self._given_up: deque[Request] = deque()
        self._woken = False
        self._serves = False  # the client asks in each pass what was handed over
        self._stopping = False
        self._over = False
        self._token: trio.lowlevel.TrioToken | None = None
        self._nursery: trio.Nursery | None = None  # of calls, while requests are taken
        self._stop = trio.Event()
        # A daemon: a program that forgot to close it ends all the same; see ``_stop_all``.
        self._thread = threading.Thread(target=self._run, name="paxos client", daemon=True)
        _threads.add(self)
        self._thread.start()

    @property
    def client(self) -> Client:
        """The client, of which other threads may only read what is a plain number or text."""
        return self.started.result()

    # --- requests -----------------------------------------------------------------------------

    def hand_over(self, request: Request) -> None:
        """Have the client serve ``request`` after the next ``wake``."""
        self._asked.append(request)

    def check_process(self) -> None:
        """Refuse a forked process, in which the client does not run.

        Raises:
            RuntimeError: This process is one.
        """
        if self.process != os.getpid():
            raise RuntimeError(
                f"this client was opened by process {self.process}, and this is process"
                f" {os.getpid()}, forked from it: open a client here"
            )

    def check_waiting(self) -> None:
        """Refuse the client's own thread, which would wait for itself.

        Raises:
            RuntimeError: The caller is a callback.
        """
        if threading.get_ident() == self._thread.ident:
            raise RuntimeError("a callback cannot wait for the client: it runs in its thread")

    def give_up(self, request: Request) -> None:
        """Have the client forget ``request``, for which nobody waits any more."""
        self._given_up.append(request)
        self.wake()

    def wake(self) -> None:
        """Have the client look at what was handed over: once for any number of requests."""
        # Callers and the client's thread run side by side. Each writes before it reads what the
        # other writes: a request before ``_over`` and ``_woken`` here, those two before the
        # requests there. So one of the two sees every request.
        if self._over:
            self._refuse_all()
        elif not self._woken:
            self._woken = True
            if self._serves:
                self.client.ring()
            else:
                self._call_soon(self.begin_all)

    def _call_soon(self, function: Callable[[], object]) -> None:
        if self._token is not None:
            try:
                self._token.run_sync_soon(function)
            except trio.RunFinishedError:
                pass  # the thread is about to refuse what is left, and has closed the rest

    def _refuse_all(self) -> None:
        while True:
            try:
                request = self._asked.popleft()
            except IndexError:
                return
            request.tell(None, RequestRefused("the client is closed"))

    # --- the end ------------------------------------------------------------------------------

    def stop(self) -> None:
        """Have the client closed; ``ended`` says when that is done. May be called again."""
        if self.process == os.getpid():
            self._stopping = True
            self._call_soon(self._stop.set)

    def join(self, timeout_s: float) -> None:
        """Wait until the thread has ended, but no longer than ``timeout_s`` seconds."""
        if self.process == os.getpid():
            self._thread.join(timeout_s)

    # --- in the thread ------------------------------------------------------------------------

    def after_this(self, function: Callable[[], object]) -> None:
        """Call ``function`` once the client has dealt with all that it is dealing with.

        Whoever wakes another thread for each answer has it fight for the interpreter, and wait.
        """
        assert self._token is not None
        if self._serves and not self.client.waits:
            self._later.append(function)
            return
        try:
            self._token.run_sync_soon(function)
        except trio.RunFinishedError:
            function()

    def _run(self) -> None:
        failure: BaseException | None = None
        try:
            trio.run(self._serve)
        except BaseException as error:  # noqa: BLE001 - raised in the thread that opened or closes
            failure = error
        self._over = True
        self._refuse_all()
        _threads.discard(self)
        if not self.started.done():
            self.started.set_exception(failure or RequestRefused("the client was closed"))
            failure = None
        if failure is None:
            self.ended.set_result(None)
        else:
            self.ended.set_exception(failure)

    async def _serve(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        if self._stopping:
            return
        with plain_errors():
            async with self._opening() as client, trio.open_nursery() as nursery:
                self._nursery = nursery
                if self._alone:
                    client.serve(self)
                    self._serves = True
                self.started.set_result(client)
                try:
                    await self._stop.wait()
                    await client.end_leases()
                finally:
                    # No pass follows: what is told from now on must not wait for the end of one.
                    self._nursery, self._serves = None, False
                    client.close()  # tells whoever waits how the request ended
                    self.end_pass()  # the client makes no other
                    nursery.cancel_scope.cancel()

    @property
    def are_alone(self) -> bool:
        """Whether no call runs in the loop, which would have to wait."""
        return not self._calls

    def end_pass(self) -> None:
        """Do what was to be done once the client has dealt with all."""
        later, self._later = self._later, []
        for function in later:
            function()

    def begin_all(self) -> None:
        """Give the client what was handed over."""
        self._woken = False
        if self._nursery is None:
            self._refuse_all()
            return
        client, asked = self.started.result(), self._asked
        # Taken first: whoever gave up had handed over before, so that all of these begin below.
        # What begins and is given up in one go never leaves.
        given_up = [self._given_up.popleft() for _ in range(len(self._given_up))]
        gathered = 1  # one alone leaves at once: even a sleep of 0 takes some 50 microseconds
        while len(asked) > gathered:
            # Threads that were told together ask again one after the other. To let those that are
            # ready go first makes larger batches: a fifth more commands with 64 threads.
            gathered = len(asked)
            time.sleep(0)
        while asked:
            request = asked.popleft()
            if isinstance(request, Call):
                self._calls += 1  # from now on: the client must not keep it from starting
                self._nursery.start_soon(self._run_call, request, client)
                continue
            together, to = [request], request.to
            while asked and isinstance(after := asked[0], Single) and after.to == to:
                together.append(after)
                asked.popleft()
            _begin(client, to, together)
        for request in given_up:
            request.give_up(client)

    async def _run_call(self, call: Call, client: Client) -> None:
        try:
            await call.run(client)
        finally:
            self._calls -= 1


def _begin(client: Client, to: Commands | Queries, singles: Sequence[Single]) -> None:
    def callback(position: int, outcome: Outcome) -> None:
        to.end(client, outcome, singles[position].tell)

    try:
        tokens = to.begin(client, [single.item for single in singles], callback)
    except Exception as error:  # noqa: BLE001 - it is the callers', and is raised there
        for single in singles:
            single.tell(None, error)
        return
    for single, token in zip(singles, tokens, strict=True):
        single.token = token


_threads: set[ClientThread] = set()
"""Those that run; and in a forked process, copies of those that ran where it comes from."""


def _stop_all() -> None:
    """Close what a program forgot to close, before the interpreter goes away under it."""
    threads = list(_threads)
    for thread in threads:
        thread.stop()
    for thread in threads:
        thread.join(EXIT_S)


atexit.register(_stop_all)
