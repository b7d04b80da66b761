"""A client in a thread of its own, for callers who are in no trio run: asyncio and plain threads.

Owns that thread, its trio run, and the way there and back. It guards that whoever asks is told
once, whatever becomes of the client: done, refused or unknown, and never left waiting. How callers
wait is theirs: see ``paxos.client.aio.client`` and ``paxos.client.bridge.waiters``.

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
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from itertools import groupby
from operator import attrgetter
from typing import Any, cast

import trio

from paxos.client.bridge.idle_lock import IdleLock
from paxos.client.bridge.requests import (
    Call,
    Commands,
    Instead,
    Many,
    Queries,
    Request,
    Single,
    begin,
)
from paxos.client.bridge.waiters import Waiter, WaitQueue
from paxos.client.client import Answer, Client
from paxos.errors import RequestRefused
from paxos.exception_groups import plain_errors

Opening = Callable[[], AbstractAsyncContextManager[Client]]
"""Opens the client, in the thread's own trio run."""

EXIT_S = 5.0
"""How long a program that forgot to close its client waits for it at its end."""

GATHERED = 32
"""While threads wake one another, what they ask leaves when the last is awake, or so many have
asked: fewer make too many slots, more let the replicas idle."""


_to = attrgetter("to")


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
        self._line = WaitQueue()
        self._idleness = IdleLock()
        self._client: Client | None = None
        self._ident = 0  # of the thread while it runs: afterwards another may get that number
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
        return self._client or self.started.result()  # to ask a future takes a lock

    # --- requests -----------------------------------------------------------------------------

    def hand_over(self, request: Request) -> None:
        """Have the client serve ``request`` after the next ``wake``."""
        self._asked.append(request)

    def outcome(self, to: Commands | Queries, item: bytes, instead: Instead | None = None) -> Any:
        """Hand over a command or query, or something ``instead``, and wait for its end.

        Raises:
            RuntimeError: The caller is a callback.
        """
        if threading.get_ident() == self._ident:
            self.check_waiting()
        line, asked = self._line, self._asked
        waiter = Waiter(to, item, line)
        request = waiter if instead is None else instead(waiter.tell)
        asked.append(request)
        try:
            if not line.coming or len(asked) >= GATHERED:
                self.wake()
            waiter.lock.acquire()
        except BaseException:
            if not waiter.told:
                self.give_up(request)  # interrupted
            raise
        line.coming.discard(waiter.lock)
        line.wake_next()
        if asked and not line.coming:
            self.wake()  # for those before this one, who have left it to the last
        if waiter.error is None:
            return waiter.value
        if self.ended.done() and self.ended.exception() is not None:
            raise waiter.error from self.ended.exception()
        raise waiter.error

    def read_here(self, machine: str, query: bytes, max_age: float) -> Answer | None:
        """Return what a node in the client's thread answers, in this one; None if it is at work."""
        if self._idleness.is_idle:
            self.check_process()  # in a fork nobody may be left to release the lock
            with self._idleness.lock:
                if self._idleness.is_idle:
                    return self.client.read_here(machine, query, max_age)
        return None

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
        if threading.get_ident() == self._ident:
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
        self._ident = threading.get_ident()
        try:
            trio.run(self._serve, instruments=[] if self._alone else [self._idleness])
        except BaseException as error:  # noqa: BLE001 - raised in the thread that opened or closes
            failure = error
        self._over, self._ident = True, 0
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
                self._client, self._nursery = client, nursery
                if self._alone:
                    client.serve(self)
                    self._serves = True
                self.started.set_result(client)
                try:
                    await self._stop.wait()
                    await client.end_leases()
                finally:
                    # No pass follows: what is told from now on must not wait for the end of one.
                    self._nursery, self._serves, self._line.is_open = None, False, False
                    self._line.wake_all()
                    client.close()  # tells whoever waits how the request ended
                    self.end_pass()  # the client makes no other
                    nursery.cancel_scope.cancel()

    @property
    def are_alone(self) -> bool:
        """Whether no call runs in the loop, which would have to wait."""
        return not self._calls

    def begin_pass(self) -> None:
        """Have threads that are told from now on stand in line."""
        self._line.is_open = self._serves

    def end_pass(self) -> float:
        """Do what was to be done once the client has dealt with all; return when to look again."""
        self._line.close(trio.current_time())
        later, self._later = self._later, []
        for function in later:
            function()
        return self._line.late_at

    def begin_all(self) -> None:
        """Give the client what was handed over."""
        self._woken = False
        if self._nursery is None:
            self._refuse_all()
            return
        client, asked, line = self.client, self._asked, self._line
        if line.coming and trio.current_time() < line.late_at:
            if len(asked) < GATHERED:
                return
        else:
            for _ in range(2):
                if 0 < len(asked) < line.length:
                    # The last thread rang as it woke. Let it ask too, or it needs a slot of its own
                    # from now on: a tenth more commands with 16 threads.
                    time.sleep(0)
            line.wake_all()
        # Taken first: whoever gave up had handed over before, so that all of these begin below.
        # What begins and is given up in one go never leaves.
        given_up = [self._given_up.popleft() for _ in range(len(self._given_up))]
        # No more than are there now: whom the own node answers at once may ask again at once.
        taken = [asked.popleft() for _ in range(len(asked))]
        for to, together in groupby(taken, _to):
            if to is not None:
                begin(client, to, cast("list[Single]", list(together)))
                continue
            for call in cast("Iterable[Many | Call]", together):
                if isinstance(call, Many):
                    call.begin(client)
                    continue
                self._calls += 1  # from now on: the client must not keep it from starting
                self._nursery.start_soon(self._run_call, call, client)
        for request in given_up:
            request.give_up(client)

    async def _run_call(self, call: Call, client: Client) -> None:
        try:
            await call.run(client)
        finally:
            self._calls -= 1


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
