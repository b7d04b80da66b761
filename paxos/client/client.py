"""The async client: one task that carries a pure client's words to one replica at a time.

Owns the connection, the handshake and the table of who waits for what. Retries, sessions and where
to go next are decided by the pure client. It guards one promise to its caller: every request ends,
once, as done, failed, refused or unknown, and a request that may have been applied is never called
failed. There is no task per request, and one send per connection and pass.
"""

# ruff: noqa: ASYNC109 - a timeout here ends a request with an outcome; a cancel scope could not

from __future__ import annotations

import math
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from itertools import groupby
from typing import TYPE_CHECKING, assert_never, cast

import trio
from trio.lowlevel import reschedule, wait_task_rescheduled

from paxos import codec
from paxos.client.admin.methods import Administers
from paxos.client.argument_checks import Home, check_many, check_one

# Programs find these here too.
from paxos.client.freshness import LEVELS as LEVELS
from paxos.client.freshness import Answer as Answer
from paxos.client.freshness import Freshness, freshness
from paxos.client.freshness import LevelName as LevelName
from paxos.client.pending_call import AwaitedCall, Threads, Waiting, tell
from paxos.client.pending_call import Callback as Callback
from paxos.client.recipes import OffersRecipes
from paxos.client.undoable import execute_or_undo
from paxos.clocks import read_slept_us
from paxos.core import client as pure
from paxos.core.acl import NOT_ALLOWED
from paxos.core.client import ClientOptions
from paxos.core.client_events import (
    Answered,
    ClientEffect,
    ClientEvent,
    Connect,
    Connected,
    DeadlinePassed,
    Disconnected,
    Done,
    Ended,
    Failed,
    Outcome,
    ReadsAnswered,
    Refused,
    Transmit,
    Unknown,
)
from paxos.core.config import FEATURE
from paxos.core.errors import PaxosError
from paxos.core.ids import NodeId, Slot
from paxos.core.messages import (
    ClientAnswer,
    Level,
    ReadAnswer,
    Redirect,
    StatusAnswer,
)
from paxos.errors import (
    RESULT_TOO_LARGE,
    NoReplicaReachable,
    OutcomeUnknown,
    RequestFailed,
    RequestForbidden,
    RequestRefused,
    ResultTooLarge,
)
from paxos.exception_groups import plain_errors
from paxos.net import handshake
from paxos.net.handshake import Hello, Kind
from paxos.net.poller import Poller
from paxos.net.status import NEWS, members_from
from paxos.net.urls import distinct, plain, troubles_text
from paxos.transport import Channel, ChannelClosed, Transport, TransportError

if TYPE_CHECKING:
    import random

    from paxos.client.leases import Leases
    from statemachines.common.client import Undo
    from statemachines.recipes.protocols import Cleanup, KeptLease

DEFAULT_OPTIONS = ClientOptions()

_making_leases = threading.Lock()

PATIENCE_S = 0.005
"""Where a client serves other threads and nothing else runs beside it, it waits so long for an
answer before it falls back to its event loop: most come sooner."""

PORTION = 256
"""So many commands of tasks leave before the rest is asked, so that replicas work meanwhile."""

_NO_MACHINE = ""  # no state machine can be named so

OwnNode = Callable[[str, bytes, float, Slot], Done | None]
"""``Node.read_at_once``."""


@asynccontextmanager
async def running(
    endpoints: Sequence[str],
    transport_for: Callable[[str], Transport],
    rng: random.Random,
    *,
    cluster: str = "",
    timeout_s: float,
    options: ClientOptions = DEFAULT_OPTIONS,
) -> AsyncIterator[Client]:
    """Run a client inside the context.

    Args:
        endpoints: URLs of replicas; the first is tried first.
        transport_for: Finds the transport for a URL.
        rng: For the session's nonce and jitter.
        cluster: The cluster's id; empty to take any cluster that answers.
        timeout_s: How long a request may take unless it says otherwise.
        options: The client's bounds.
    """
    with plain_errors(), Poller() as poller:
        endpoints = distinct(endpoints)
        core = pure.Client(endpoints, rng, options)
        client = Client(
            core, endpoints, transport_for, poller, cluster=cluster, timeout_s=timeout_s
        )
        try:
            async with trio.open_nursery() as nursery:
                # Shielded: when the caller is cancelled, its recipes still need the connection
                # to release locks and restore queue items.
                serving = trio.CancelScope(shield=True)
                nursery.start_soon(_run_in, serving, client)
                try:
                    yield client
                finally:
                    try:
                        await client.end_leases()
                    finally:
                        serving.cancel()
        finally:
            client.close()


async def _run_in(scope: trio.CancelScope, client: Client) -> None:
    with scope:
        async with trio.open_nursery() as nursery:
            await client.run(nursery)


class Client(OffersRecipes, Administers):
    """Submits commands, reads and watches. Made by ``running``; used by any number of tasks.

    All of them in the trio run in which it was made: a request from another one, or after a fork,
    is a RuntimeError. One of wrong types is a TypeError.
    """

    def __init__(
        self,
        core: pure.Client,
        endpoints: Sequence[str],
        transport_for: Callable[[str], Transport],
        poller: Poller,
        *,
        cluster: str,
        timeout_s: float,
    ) -> None:
        self.endpoints = tuple(endpoints)
        """The URLs this client was given, each once."""
        self._home = Home()
        self._core = core
        self._transport_for = transport_for
        self._poller = poller
        self._cluster = cluster
        self._timeout_s = timeout_s
        # By token: whom to tell, and the position of the token among those submitted with it.
        self._waiting: dict[int, Waiting] = {}
        # What tasks have asked and the core has not yet got; its machine, timeout and freshness;
        # and when it is overdue.
        self._calls: dict[AwaitedCall, None] = {}
        self._calls_to: tuple[str, float | None, Freshness | None] = ("", None, None)
        self._calls_by = 0.0
        self._threads: Threads | None = None
        self._flush_wanted = False
        self._waits = False  # the client's task: whoever wants something must ring
        self._closed = False
        self._connection: _Connection | None = None
        self._learned: tuple[str, ...] = ()  # where the members were, as told last
        self._behind: dict[NodeId, str] = {}
        """Nodes that a given URL led to which the cluster has another name for: a proxy's."""
        self._troubles: dict[str, str] = {}  # by endpoint: why the last attempt failed
        self._nursery: trio.Nursery | None = None
        self._beside: trio.Nursery | None = None  # of further tasks, while ``run`` runs
        self._leases: Leases | None = None
        self._reader: Client | None = None  # where reads and watches go, if not here
        self._own_node: OwnNode | None = None
        self._reads_anywhere = False  # linearizable reads too are for any replica
        self._tells_ages = False  # so that sleep must be counted

    @property
    def cluster(self) -> str:
        """The id of the cluster, as given or as the first replica said; empty before."""
        return self._cluster

    @property
    def urls(self) -> tuple[str, ...]:
        """Where replicas are: as was said when this client was made, and by the cluster since."""
        return distinct(url for url in (*self.endpoints, *self._learned) if url)

    @property
    def seen_through(self) -> Slot:
        """The highest slot that any answer so far reflected."""
        if self._reader is None:
            return self._core.seen_through
        return max(self._core.seen_through, self._reader.seen_through)

    # --- commands ------------------------------------------------------------

    async def submit(self, machine: str, command: bytes, *, timeout: float | None = None) -> Done:
        """Have one command applied, exactly once.

        Args:
            machine: Name of the state machine.
            command: What its ``apply`` gets.
            timeout: Seconds until the client gives up; the client's own if None.

        Returns:
            The slot it was applied at and what ``apply`` returned.

        Raises:
            CommandFailed: It was applied and the state machine refused it (a RequestFailed), or the
                cluster's rights do not allow it (a RequestForbidden).
            RequestRefused: It was not applied and never will be.
            OutcomeUnknown: It may or may not have been, or be yet, applied.
        """
        call = self._call(machine, command, timeout, None)
        await wait_task_rescheduled(call)
        if type(call.outcome) is Done:
            return call.outcome
        raise self._error_of(call)

    async def submit_many(
        self, machine: str, commands: Sequence[bytes], *, timeout: float | None = None
    ) -> list[Outcome]:
        """Have several commands applied, in order, each exactly once; much cheaper than one by one.

        They may end up in different slots, with other clients' commands in between.

        Returns:
            For each command how it ended: Done, Failed, Refused or Unknown. Never raises those.
        """
        return await self._all_ended(
            len(commands), lambda note: self.begin_commands(machine, commands, note, timeout)
        )

    def submit_nowait(
        self,
        machine: str,
        commands: Sequence[bytes],
        callback: Callback,
        *,
        timeout: float | None = None,
    ) -> None:
        """Submit commands and return at once: the cheapest way, for programs that count calls.

        Args:
            machine: Name of the state machine.
            commands: What its ``apply`` gets, in order.
            callback: Called once for each command with its position and its outcome, in the
                client's task. It must not block; what it raises ends the client.
            timeout: Seconds until the client gives up; the client's own if None.
        """
        self.begin_commands(machine, commands, callback, timeout)

    # --- reads ---------------------------------------------------------------

    async def read(
        self,
        machine: str,
        query: bytes,
        *,
        level: LevelName = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> Answer:
        """Ask a state machine.

        Args:
            machine: Name of the state machine.
            query: What its ``query`` gets.
            level: "linearizable": everything done before the read began, confirmed by a quorum;
                "session": at least what this client has seen; "local": what the replica has.
            max_age: Instead of a level: any replica may answer, if it can prove that its state
                reflects everything that was acknowledged so many seconds before the read began,
                and all that this client has seen. The answer has its ``age``.
            timeout: Seconds until the client gives up; the client's own if None.

        Returns:
            The slot it reflects and what ``query`` returned.

        Raises:
            CommandFailed: The state machine refused the query (a RequestFailed).
            RequestRefused: No answer in time.
        """
        check_one(machine, query, "query")
        wanted = freshness(level, max_age)
        if max_age and self._own_node is not None:
            self._deadline(timeout)  # refuses whom every call refuses
            await trio.lowlevel.checkpoint()
            answer = self.read_here(machine, query, max_age)
            if answer is not None:
                return answer
        reader = self
        if self._reader is not None:
            reader = self._reader
            reader.saw(self._core.seen_through)
        call = reader._call(machine, query, timeout, wanted)
        await wait_task_rescheduled(call)
        return reader._answer(call)

    def _ask(
        self, machine: str, queries: Sequence[bytes], wanted: Freshness, deadline: float
    ) -> range:
        """Have the core ask, as freshly as is wanted."""
        level, max_age = Level.LINEARIZABLE, None
        if not isinstance(wanted, str):
            max_age = int(wanted * 1e6)
        elif (level := LEVELS[wanted]) is Level.LINEARIZABLE and self._reads_anywhere:
            max_age = 0
        self._tells_ages = self._tells_ages or max_age is not None
        return self._core.read_all(level, machine, queries, deadline, max_age=max_age)

    async def read_many(
        self,
        machine: str,
        queries: Sequence[bytes],
        *,
        level: LevelName = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> list[Outcome]:
        """Ask a state machine several things at once; much cheaper than one by one.

        Each answer is as fresh as ``read`` says. They may reflect different slots.

        Returns:
            For each query how it ended: Done with the answer, Failed, or Refused. Never raises
            those.
        """
        wanted = freshness(level, max_age)
        return await self._all_ended(
            len(queries), lambda note: self.begin_queries(machine, queries, note, wanted, timeout)
        )

    def read_nowait(
        self,
        machine: str,
        queries: Sequence[bytes],
        callback: Callback,
        *,
        level: LevelName = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> None:
        """Ask and return at once: the cheapest way, for programs that count calls.

        Args:
            machine: Name of the state machine.
            queries: What its ``query`` gets.
            callback: Called once for each query, as by ``submit_nowait``.
            level: See ``read``.
            max_age: See ``read``.
            timeout: Seconds until the client gives up; the client's own if None.
        """
        self.begin_queries(machine, queries, callback, freshness(level, max_age), timeout)

    async def read_barrier(self, *, timeout: float | None = None) -> Slot:
        """Return a slot that everything acknowledged before this call, to anybody, is at or below.

        Args:
            timeout: Seconds until the client gives up; the client's own if None.

        Raises:
            RequestRefused: No leader with a quorum answered in time.
        """
        try:
            return (await self.read(_NO_MACHINE, b"", timeout=timeout)).slot
        except RequestFailed as answered:
            return answered.slot  # what no machine refuses is as linearizable as any answer

    async def watch_once(
        self, machine: str, query: bytes, *, timeout: float | None = None
    ) -> Answer:
        """Wait until a state machine has something to tell about ``query``, however long it takes.

        Reconnects as often as it must. Ask again from where the answer ended.

        Args:
            machine: Name of the state machine.
            query: What its ``watch`` gets.
            timeout: Seconds until the client gives up; None for never.

        Raises:
            CommandFailed: The state machine refused the query (a RequestFailed).
            RequestRefused: No answer in time, or the replica has too many watches.
        """
        check_one(machine, query, "query")
        if self._reader is not None:
            self._reader.saw(self._core.seen_through)
            return await self._reader.watch_once(machine, query, timeout=timeout)
        deadline = self._deadline(math.inf if timeout is None else timeout)
        call = AwaitedCall(self._forget, query)
        call.token = self._core.watch(machine, query, deadline)
        self._waiting[call.token] = call
        self._want_flush()
        await wait_task_rescheduled(call)
        return self._answer(call)

    # --- the adapter that state machines' own clients are written against ----

    async def execute(self, machine: str, command: bytes) -> tuple[Slot, bytes]:
        """As ``submit``, for a state machine's own client: the slot and the result."""
        # Not through ``submit``: each coroutine between a task and its wait costs a twentieth.
        call = self._call(machine, command, None, None)
        await wait_task_rescheduled(call)
        done = call.outcome
        if type(done) is Done:
            return done.slot, done.data
        raise self._error_of(call)

    async def execute_or_undo(self, machine: str, command: bytes, undo: Undo) -> tuple[Slot, bytes]:
        """As ``execute``; see ``statemachines.common.client.UndoingClient``."""
        return await execute_or_undo(lambda ask: ask(self), machine, command, undo)

    async def query(
        self,
        machine: str,
        query: bytes,
        level: LevelName = "linearizable",
        max_age: float | None = None,
    ) -> tuple[Slot, bytes]:
        """As ``read``, for a state machine's own client: the slot and the answer."""
        return await self.read(machine, query, level=level, max_age=max_age)

    # --- requests of other threads -------------------------------------------

    def serve(self, threads: Threads) -> None:
        """Ask ``threads`` in each pass what they want; ``ring`` begins one."""
        self._threads = threads

    @property
    def waits(self) -> bool:
        """Whether the client's task waits for something to do."""
        return self._waits

    def ring(self) -> None:
        """Have the client's task look what there is to do. Safe from any thread."""
        self._poller.ring()

    # --- reads that go elsewhere; see ``paxos.client.follower_reads`` ------------------

    def read_through(self, reader: Client) -> None:
        """Leave reads and watches to another client, which asks any replica."""
        self._reader, reader._reads_anywhere = reader, True

    def read_from(self, node: OwnNode) -> None:
        """Have a node of this very trio run answer reads with ``max_age``, where it can."""
        self._own_node = node

    def read_here(self, machine: str, query: bytes, max_age: float) -> Answer | None:
        """Return what the own node answers at once; None if it must be asked as others ask."""
        if self._own_node is None or self._closed:
            return None
        done = self._own_node(machine, query, max_age, self.seen_through)
        if done is None:
            return None
        self._core.saw(done.slot)
        return Answer.of(done)

    def saw(self, slot: Slot) -> None:
        """Have session reads and watches reflect this slot too."""
        self._core.saw(slot)

    @property
    def connected_to(self) -> str | None:
        """The URL of the replica that this client talks to."""
        return None if self._connection is None else self._connection.endpoint

    def move(self, url: str) -> None:
        """Talk to the replica at ``url`` from now on, also about what was asked before."""
        self._leave()
        self._carry_out(self._core.move(url, trio.current_time()))
        self._poller.ring()

    def rest(self) -> None:
        """Close the connection until there is something to ask again, unless there is now."""
        if self._connection is not None and not (self._waiting or self._calls):
            self._lose(self._connection, "there was nothing to ask")

    # --- leases, for recipes -------------------------------------------------

    @property
    def leases(self) -> Leases:
        """What renews the leases of this client; see ``statemachines.recipes.protocols``."""
        from paxos.client.leases import Leases  # most programs need it not

        with _making_leases:  # other threads ask, too
            if self._leases is None:
                self._leases = Leases(self, self._home.soon, self._begin_task)
            return self._leases

    def cancelled_with(self, lease: KeptLease) -> AbstractContextManager[object]:
        """Return a context whose body is cancelled when ``lease`` is lost."""
        from paxos.client.leases import CancelledBody

        return CancelledBody(lease)

    async def end_leases(self) -> None:
        """End the leases that are left, before the client is closed."""
        if self._leases is not None and not self._closed:
            with trio.CancelScope(shield=True):  # ``end_all`` has its own time limits
                await self._leases.end_all()

    async def wait_for_cleanup(self, cleanup: Cleanup) -> None:
        """Wait briefly for the cleanup of a cancelled recipe; see ``RecipeClient``."""
        from paxos.client.leases import wait_for_cleanup

        if not self._closed:
            await wait_for_cleanup(cleanup)

    def _begin_task(self, task: Callable[[], Awaitable[None]]) -> None:
        if self._beside is not None:
            self._beside.start_soon(task)

    # --- who waits for what --------------------------------------------------

    def _deadline(self, timeout: float | None) -> float:
        if self._closed:
            raise RequestRefused("the client is closed")
        return self._home.now() + (self._timeout_s if timeout is None else timeout)

    def begin_commands(
        self, machine: str, commands: Sequence[bytes], callback: Callback, timeout: float | None
    ) -> Sequence[int]:
        """As ``submit_nowait``; return for each command what ``give_up`` takes."""
        check_many(machine, commands, "command")
        deadline = self._deadline(timeout)
        self._begin_calls()  # they came first
        tokens = self._core.submit(machine, commands, deadline)
        for position, token in enumerate(tokens):
            self._waiting[token] = (callback, position)
        self._want_flush()
        return tokens

    def begin_queries(
        self,
        machine: str,
        queries: Sequence[bytes],
        callback: Callback,
        wanted: Freshness,
        timeout: float | None,
    ) -> Sequence[int]:
        """As ``read_nowait``; return for each query what ``give_up`` takes."""
        check_many(machine, queries, "query")
        if self._reader is not None:
            self._reader.saw(self._core.seen_through)
            tokens = self._reader.begin_queries(machine, queries, callback, wanted, timeout)
            return [~token for token in tokens]  # its numbers are not those of this client
        tokens = self._ask(machine, queries, wanted, self._deadline(timeout))
        for position, token in enumerate(tokens):
            self._waiting[token] = (callback, position)
        self._want_flush()
        return tokens

    async def _all_ended(
        self, count: int, start: Callable[[Callback], Sequence[int]]
    ) -> list[Outcome]:
        """Start requests, and wait until each has ended; give them up if this is cancelled."""
        if not count:
            return []
        ended: list[Outcome | None] = [None] * count
        missing = count
        all_ended = trio.Event()

        def note(position: int, outcome: Outcome) -> None:
            nonlocal missing
            ended[position] = outcome
            missing -= 1
            if not missing:
                all_ended.set()

        tokens = start(note)
        try:
            await all_ended.wait()
        finally:
            if missing:
                self.give_up(tokens)
        return [outcome for outcome in ended if outcome is not None]

    def _want_flush(self) -> None:
        # Once per pass: everything submitted until the client's task runs leaves together.
        if not self._flush_wanted:
            self._flush_wanted = True
            if self._waits:
                self._poller.ring()

    def _call(
        self, machine: str, item: bytes, timeout: float | None, wanted: Freshness | None
    ) -> AwaitedCall:
        """Note a task's command, or its query if a freshness is ``wanted``; it must wait next."""
        # Those that tasks ask in one pass are given to the core together: for half its cost.
        if self._calls and type(item) is bytes and self._calls_to == (machine, timeout, wanted):
            self._home.check()
            if len(self._calls) >= PORTION and self._connection is not None:
                self._flush()
        else:
            check_one(machine, item, "command" if wanted is None else "query")
            pure.check_name(machine)
            deadline = self._deadline(timeout)
            self._begin_calls()
            self._calls_to, self._calls_by = (machine, timeout, wanted), deadline
        call = AwaitedCall(self._forget, item)
        self._calls[call] = None
        if not self._flush_wanted:
            self._want_flush()
        return call

    def _begin_calls(self) -> None:
        """Give the core what tasks have asked, in order."""
        if not self._calls:
            return
        calls, self._calls = self._calls, {}
        (machine, _, wanted), by = self._calls_to, self._calls_by
        items = [call.item for call in calls]
        if wanted is not None:
            tokens: Iterable[int] = self._ask(machine, items, wanted, by)
        elif len(items) <= self._core.room:
            tokens = self._core.submit(machine, items, by)
        else:  # some of them must be refused, and not all
            tokens = [self._core.submit(machine, (item,), by)[0] for item in items]
        waiting = self._waiting
        for call, token in zip(calls, tokens, strict=True):
            call.token = token
            waiting[token] = call

    def _forget(self, call: AwaitedCall) -> None:
        """A task was cancelled that waited."""
        if call in self._calls:
            del self._calls[call]
        else:
            self.give_up((call.token,))

    def give_up(self, tokens: Sequence[int]) -> None:
        """Forget requests whose caller was cancelled. A command may be applied all the same."""
        for token in tokens:
            if self._waiting.pop(token, None) is not None:
                self._core.cancel(token)
        self._want_flush()
        if self._reader is not None:
            self._reader.give_up([~token for token in tokens if token < 0])

    def _answer(self, call: AwaitedCall) -> Answer:
        outcome = call.outcome
        if isinstance(outcome, Done):
            return Answer.of(outcome)
        if isinstance(outcome, Unknown):
            # A read has no effect, so that there is nothing unknown about it.
            raise RequestRefused(outcome.reason)
        raise self._error_of(call)

    def _error_of(self, call: AwaitedCall) -> PaxosError:
        assert isinstance(call.outcome, Failed | Refused | Unknown)
        return self.error(call.outcome)

    def error(self, outcome: Failed | Refused | Unknown) -> PaxosError:
        """Return what ``submit`` raises for a request that ended so."""
        if not isinstance(outcome, Unknown) and outcome.reason.startswith(NOT_ALLOWED):
            slot = outcome.slot if isinstance(outcome, Failed) else 0
            return RequestForbidden(outcome.reason, slot)
        if isinstance(outcome, Failed):
            kind = ResultTooLarge if outcome.reason.startswith(RESULT_TOO_LARGE) else RequestFailed
            return kind(outcome.reason, outcome.slot)
        if isinstance(outcome, Unknown):
            if outcome.request is None:
                return OutcomeUnknown(outcome.reason)
            name = str(outcome.request)
            return OutcomeUnknown(f"request {name}: {outcome.reason}", name)
        if self._connection is not None and self._connection.greeted:
            return RequestRefused(outcome.reason)
        if self._reader is not None:
            return self._reader.error(outcome)
        troubles = troubles_text(self._troubles)
        return NoReplicaReachable(f"{outcome.reason} ({troubles})" if troubles else outcome.reason)

    # --- the one task --------------------------------------------------------

    async def run(self, nursery: trio.Nursery) -> None:
        """Serve requests until cancelled."""
        self._nursery = self._beside = nursery
        try:
            await self._serve()
        finally:
            self._beside = None  # it takes no task once those that run have ended

    async def _serve(self) -> None:
        core, due_for_threads = self._core, math.inf
        while True:
            if self._flush_wanted:
                self._poller.ring()  # of what was told that it ended, after the last flush
            due = core.next_deadline()
            self._poller.patience_s = PATIENCE_S if self._is_alone else 0.0
            self._waits = True
            rung = await self._poller.wait(min(due, due_for_threads))
            self._waits = False
            connection, threads = self._connection, self._threads
            if threads is not None:
                threads.begin_pass()
            if connection is not None and connection.channel in rung:
                self._take(connection)
                if threads is None:
                    await self._let_them_ask()
            if threads is not None:
                threads.begin_all()
            now = trio.current_time()
            if now >= due and now >= core.next_deadline():
                self._handle(DeadlinePassed())
            if self._flush_wanted:
                self._flush()
            self._transmit()
            if threads is not None:
                due_for_threads = threads.end_pass()

    @property
    def _is_alone(self) -> bool:
        """Whether nothing waits for the event loop while this client waits for an answer."""
        if self._threads is None or self._reader is not None or not self._threads.are_alone:
            return False
        return self._connection is not None and self._connection.greeted

    async def _let_them_ask(self) -> None:
        """Let tasks that were answered run, which often ask again at once.

        What they ask leaves with this pass then; to fall asleep first and be woken costs several
        times as much. Twice, since trio may run this task before those that it has made ready.
        """
        for _ in range(2):
            if not self._flush_wanted:
                await trio.lowlevel.checkpoint()

    def _flush(self) -> None:
        """Send what was asked."""
        self._flush_wanted = False
        self._begin_calls()
        self._carry_out(self._core.flush(trio.current_time(), self._slept_s()))
        self._transmit()

    def _handle(self, event: ClientEvent) -> None:
        self._carry_out(self._core.handle(event, trio.current_time(), self._slept_s()))

    def _slept_s(self) -> float:
        return read_slept_us() / 1e6 if self._tells_ages else 0.0

    def _carry_out(self, effects: Sequence[ClientEffect]) -> None:
        for effect in effects:
            if isinstance(effect, Ended):
                waiting = self._waiting.pop(effect.token, None)
                if type(waiting) is AwaitedCall:  # as ``tell`` does, for one call less
                    waiting.outcome = effect.outcome
                    reschedule(waiting.task)
                elif waiting is not None:
                    tell(waiting, effect.outcome)
            elif isinstance(effect, Transmit):
                if self._connection is not None:
                    self._connection.outgoing.append(codec.encode(effect.message))
            elif isinstance(effect, Connect):
                self._connect(effect.endpoint)
            else:
                assert_never(effect)

    def close(self) -> None:
        """End what is still waited for, as unknown, and close the connection."""
        self._closed = True
        if self._reader is not None:
            self._reader.close()
        self._leave()
        self._begin_calls()
        waiting, self._waiting = self._waiting, {}
        for each in waiting.values():
            tell(each, Unknown("the client was closed before the answer came"))

    # --- the connection ------------------------------------------------------

    def _connect(self, endpoint: str) -> None:
        before = self._connection
        if before is not None and not before.greeted:
            self._troubles[before.endpoint] = "did not answer in time"
        self._leave()
        assert self._nursery is not None
        self._connection = connection = _Connection(endpoint)
        self._nursery.start_soon(self._dial, connection, self._nursery)

    async def _dial(self, connection: _Connection, nursery: trio.Nursery) -> None:
        url = connection.endpoint
        with connection.dialling:
            try:
                transport = self._transport_for(url)
                channel = await transport.connect(url, self._poller, nursery)
                if connection is not self._connection:
                    # Left for another while this one was just getting through.
                    channel.close()
                    return
                connection.channel = channel
                hello = Hello(self._cluster, Kind.CLIENT, feature=FEATURE)
                channel.send_nowait([handshake.encode(hello)])
            except (TransportError, ChannelClosed) as error:
                self._lose(connection, str(error))
                return
            # What came before the channel was known here rang for nobody.
            self._poller.ring(channel)

    def _leave(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.dialling.cancel()
            if connection.channel is not None:
                connection.channel.close()

    def _lose(self, connection: _Connection, why: str) -> None:
        if connection is not self._connection:
            return
        self._troubles[connection.endpoint] = why
        self._leave()
        self._handle(Disconnected(connection.endpoint, why))
        self._poller.ring()

    def _take(self, connection: _Connection) -> None:
        assert connection.channel is not None
        try:
            frames = connection.channel.receive_nowait()
            if frames and not connection.greeted:
                self._greet(connection, frames.pop(0))
            for _, messages in groupby(map(codec.decode_answer, frames), _answers_read):
                self._answered(connection, list(messages))
        except (
            ChannelClosed,
            codec.ProtocolError,
            handshake.HandshakeInvalid,
            handshake.HandshakeRefused,
        ) as error:
            self._lose(connection, str(error))

    def _greet(self, connection: _Connection, frame: bytes) -> None:
        welcome = handshake.decode_answer(frame)
        if self._cluster and welcome.cluster != self._cluster:
            raise handshake.HandshakeInvalid(
                f"reached a node of cluster {welcome.cluster}, not of {self._cluster}"
            )
        # From here on only this cluster: another one at the same addresses knows nothing of what
        # this client's session and requests are.
        self._cluster = welcome.cluster
        connection.greeted = True
        self._behind = {
            node: url for node, url in self._behind.items() if url != connection.endpoint
        }
        own = welcome.members.get(welcome.node, "")
        if connection.endpoint in self.endpoints and plain(own) != plain(connection.endpoint):
            self._behind[welcome.node] = connection.endpoint
        self._learn(connection, welcome.members)
        self._troubles.pop(connection.endpoint, None)
        self._handle(Connected(connection.endpoint, welcome.feature))

    def _learn(self, connection: _Connection, members: Mapping[NodeId, str]) -> None:
        """Note where the replicas are, as the one at the other end says.

        Behind a proxy the cluster's own names may lead nowhere from here. So URLs that were given
        go first, until it is known to which node each leads.
        """
        given = {plain(url): url for url in self.endpoints}
        members = {
            node: self._behind.get(node) or given.get(plain(url), url)
            for node, url in members.items()
        }
        untried: list[str] = []
        if connection.endpoint in self._behind.values():
            untried = [url for url in self.endpoints if url not in members.values()]
        connection.members = members
        if untried:
            connection.members = {
                node: url for node, url in members.items() if url in self.endpoints
            }
        self._learned = (*untried, *members.values())
        self._core.learn(self._learned)

    def _answered(self, connection: _Connection, messages: Sequence[ClientAnswer]) -> None:
        """Take messages that came one after the other: all answer reads, or none does."""
        if _answers_read(messages[0]) and connection is self._connection:
            self._handle(ReadsAnswered(cast("Sequence[ReadAnswer]", messages)))
            return
        for message in messages:
            if connection is not self._connection:
                return  # left for another replica by what an earlier frame of this pass said
            if isinstance(message, StatusAnswer) and message.number == NEWS:
                members = members_from(message.document)
                if members is not None:
                    self._learn(connection, members)
                continue
            leader_url = None
            if isinstance(message, Redirect):
                leader_url = connection.members.get(message.leader)
            self._handle(Answered(message, leader_url))

    def _transmit(self) -> None:
        connection = self._connection
        if connection is None or not connection.outgoing or connection.channel is None:
            return
        outgoing, connection.outgoing = connection.outgoing, []
        try:
            connection.channel.send_nowait(outgoing)
        except ChannelClosed as error:
            self._lose(connection, str(error))


class _Connection:
    """The connection to one replica, from the first attempt to its loss."""

    __slots__ = ("channel", "dialling", "endpoint", "greeted", "members", "outgoing")

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self.dialling = trio.CancelScope()
        self.channel: Channel | None = None
        self.greeted = False
        self.members: Mapping[NodeId, str] = {}
        """URL by node id, as the replica said."""
        self.outgoing: list[bytes] = []


def _answers_read(message: ClientAnswer) -> bool:
    return isinstance(message, ReadAnswer)
