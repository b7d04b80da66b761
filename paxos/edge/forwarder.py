"""Passes on to the cluster what a site's clients ask of other state machines: of its task log.

It answers as a replica would. A command that did not leave for the cluster is said not to be taken,
so that the client sends it again until its own time is over: without a link nothing is in doubt,
and no claim is made that nobody hears of. What did leave is asked for again until there is an
answer, under a request number of the edge's own. So it guards that a command counts once,
whatever a client sends anew.

It remembers sessions in memory alone. Those that it may have forgotten, after a restart too, are
told that they have expired: a client goes on in another one, and calls unknown what was under way.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from typing import NoReturn

import trio

from paxos import codec
from paxos.client.admin.node_connection import NodeConnection
from paxos.client.client import Client
from paxos.client.freshness import MAX_AGE_S, LevelName
from paxos.core.acl import ACCESS
from paxos.core.client import MACHINE_NAME_LENGTH_MAX
from paxos.core.client_events import Done, Failed, Outcome, Unknown
from paxos.core.ids import ClientId, RequestNumber, SessionId
from paxos.core.messages import (
    CancelWatch,
    ClientAnswer,
    FreshAnswer,
    FreshRead,
    Level,
    OpenSession,
    Overloaded,
    Read,
    ReadAnswer,
    Result,
    Results,
    SessionOpened,
    Status,
    Submit,
    Watch,
)
from paxos.edge.upstream import Opening
from paxos.errors import RequestFailed, RequestRefused
from paxos.runtime.node import Node

REACH_S = 1.0
"""How long the cluster may take to say that it is there. A client waits for twice as long before it
gives up its connection, and then has to call unknown what it sent."""

HEARD_S = 1.0
"""For so long after an answer it is not asked whether it is there."""

RETRY_MS = 500
"""When a client is to send again what was not taken."""

SESSIONS_MAX = 1000
REQUESTS_MAX = 10_000
"""Of one session, above what its client has acknowledged: as many as a replica keeps."""

NO_ANSWER = "this edge gets no answer from the cluster"
STARTING = "this edge is starting"

Talk = Callable[[], AbstractAsyncContextManager[NodeConnection]]

_LEVELS: Mapping[Level, LevelName] = {
    Level.LOCAL: "local",
    Level.SESSION: "session",
    Level.LINEARIZABLE: "linearizable",
}


class _Session:
    """Requests of one session that were taken, and results that its client may not have."""

    __slots__ = ("client", "results")

    def __init__(self) -> None:
        self.client: ClientId = 0
        """Who asked last: a client that connects again has another number."""
        self.results: dict[RequestNumber, Result | None] = {}
        """None while one is under way."""


class UpstreamForwarder:
    """Answers a node's clients by asking the cluster.

    Args:
        node: Whose clients they are.
        own: The state machine that the node has itself.
    """

    def __init__(self, node: Node, own: str) -> None:
        self._node = node
        self._own = (own, ACCESS, "")  # its rights, and whether it is there, are its own affair too
        self._sessions: dict[SessionId, _Session] = {}  # the one used longest ago first
        self._forgotten_through: SessionId | None = None  # None: not known yet
        self._questions: dict[tuple[ClientId, int], trio.CancelScope] = {}
        self._heard_at = -HEARD_S
        self._is_cut_off = False  # found so last
        self._is_looking = False  # whether that is still so
        self._cluster: Client | None = None
        self._nursery: trio.Nursery | None = None
        self._is_wanted = trio.Event()  # somebody has asked something
        self._is_ready = trio.Event()

    async def run(self, cluster: Opening, talk: Talk) -> NoReturn:
        """Answer for ever, from the first time on that there is something to answer.

        Args:
            cluster: Opens a client of the replicas.
            talk: Opens a conversation with the node.
        """
        async with trio.open_nursery() as self._nursery:
            await self._is_wanted.wait()
            self._forgotten_through = await _new_session(talk)
            async with cluster() as self._cluster:
                self._is_ready.set()
                await trio.sleep_forever()

    # --- what the node calls ----------------------------------------------------------------------

    def take(self, client: ClientId, frames: Sequence[bytes]) -> Sequence[bytes]:
        """Take what is asked of others, and return the rest."""
        return [left for frame in frames if (left := self._take(client, frame))]

    def forget(self, client: ClientId) -> None:
        """Give up what a client that is gone has asked. Its commands are seen through."""
        for each in [each for each in self._questions if each[0] == client]:
            self._questions.pop(each).cancel()

    def _take(self, client: ClientId, frame: bytes) -> bytes:
        """Return what the node is to answer; empty if that is nothing."""
        try:
            message = codec.decode_client(frame)
        except codec.ProtocolError:
            return frame  # the node knows what to do about that
        if isinstance(message, CancelWatch):
            scope = self._questions.pop((client, message.number), None)
            if scope is not None:
                scope.cancel()
                return b""
        if not isinstance(message, Submit | Read | Watch):
            return frame
        if message.machine in self._own or len(message.machine) > MACHINE_NAME_LENGTH_MAX:
            # Whoever has heard of a slot of the cluster would wait for it in the edge's own log.
            if isinstance(message, Submit) or message.at_least <= self._node.applied_through:
                return frame
            return codec.encode(_here(message))
        if isinstance(message, Submit):
            self._submit(client, message)
        elif self._nursery is None:
            self._refuse(client, message.number, STARTING)
        elif self._is_cut_off and isinstance(message, Read):
            self._nursery.start_soon(self._look)
            self._refuse(client, message.number, NO_ANSWER)
        else:
            self._nursery.start_soon(self._ask, client, message)
        return b""

    # --- commands ---------------------------------------------------------------------------------

    def _submit(self, client: ClientId, submit: Submit) -> None:
        if self._nursery is None or not self._is_ready.is_set():
            self._is_wanted.set()
            self._put_off(client, submit, STARTING, 0)
            return
        if self._is_cut_off:  # said at once: what a client waits for when its time ends is in doubt
            self._nursery.start_soon(self._look)
            self._put_off(client, submit, NO_ANSWER)
            return
        session = self._session(submit.session)
        if session is None:
            numbers = range(submit.first, submit.first + len(submit.commands))
            why = b"this edge was started anew, or has forgotten the session"
            expired = tuple(Result(each, Status.EXPIRED, 0, why) for each in numbers)
            self._node.answer(client, Results(submit.session, expired))
            return
        session.client = client
        results = session.results
        for number in [number for number in results if number <= submit.acked_through]:
            del results[number]
        if len(results) + len(submit.commands) > REQUESTS_MAX:
            self._put_off(client, submit, "too many requests of this session are under way")
            return
        numbered = dict(enumerate(submit.commands, submit.first))
        there = tuple(each for number in numbered if (each := results.get(number)) is not None)
        if there:
            self._node.answer(client, Results(submit.session, there))
        anew = {number: each for number, each in numbered.items() if number not in results}
        if anew:
            results.update(dict.fromkeys(anew))
            self._nursery.start_soon(self._carry, session, submit, anew)

    def _session(self, number: SessionId) -> _Session | None:
        """Return a session; None if it may be one that is forgotten."""
        session = self._sessions.pop(number, None)
        assert self._forgotten_through is not None  # ``run`` has begun
        if session is None:
            if number <= self._forgotten_through:
                return None
            session = _Session()
        self._sessions[number] = session
        if len(self._sessions) > SESSIONS_MAX:
            oldest = next(iter(self._sessions))
            del self._sessions[oldest]
            self._forgotten_through = max(self._forgotten_through, oldest)
        return session

    async def _carry(
        self, session: _Session, submit: Submit, commands: dict[RequestNumber, bytes]
    ) -> None:
        """Have commands applied in the cluster."""
        assert self._cluster is not None
        results = session.results
        try:
            await self._reach(self._cluster)
        except RequestRefused as error:
            for number in commands:
                results.pop(number, None)
            self._put_off(session.client, submit, str(error))
            return
        outcomes = await self._cluster.submit_many(submit.machine, list(commands.values()))
        told: list[Result] = []
        for number, outcome in zip(commands, outcomes, strict=True):
            if number not in results:
                continue  # the client has given it up
            results[number] = result = _result(number, outcome)
            if isinstance(outcome, Done | Failed):
                self._heard_at = trio.current_time()
            # Nothing can say "unknown" but silence, and a refusal of what is asked a second time.
            if not isinstance(outcome, Unknown):
                told.append(result)
        self._node.answer(session.client, Results(submit.session, tuple(told)))

    def _put_off(
        self, client: ClientId, submit: Submit, why: str, retry_ms: int = RETRY_MS
    ) -> None:
        self._node.answer(client, Overloaded(submit.session, submit.first, retry_ms, why))

    # --- questions --------------------------------------------------------------------------------

    async def _ask(self, client: ClientId, question: Read | Watch) -> None:
        """Answer a read or a watch."""
        asked = (client, question.number)
        with trio.CancelScope() as scope:
            self._questions[asked] = scope
            self._is_wanted.set()
            await self._is_ready.wait()
            assert self._cluster is not None
            try:
                self._node.answer(client, await self._answer(self._cluster, question))
            except RequestFailed as error:
                answer = ReadAnswer(
                    question.number, Status.FAILED, error.slot, error.reason.encode()
                )
                self._node.answer(client, answer)
            except RequestRefused as error:
                self._refuse(client, question.number, str(error))
        if self._questions.get(asked) is scope:
            del self._questions[asked]

    async def _answer(self, cluster: Client, question: Read | Watch) -> ClientAnswer:
        number, machine, query = question.number, question.machine, question.query
        if isinstance(question, Watch):
            told = await cluster.watch_once(machine, query)
            return ReadAnswer(number, Status.DONE, told.slot, told.data)
        await self._reach(cluster)
        if isinstance(question, FreshRead):
            max_age = min(question.max_age / 1e6, MAX_AGE_S)
            answer = await cluster.read(machine, query, max_age=max_age)
            age = int((answer.age or 0) * 1e6)
            return FreshAnswer(number, Status.DONE, answer.slot, answer.data, age)
        answer = await cluster.read(machine, query, level=_LEVELS[question.level])
        return ReadAnswer(number, Status.DONE, answer.slot, answer.data)

    def _refuse(self, client: ClientId, number: int, why: str) -> None:
        self._node.answer(client, ReadAnswer(number, Status.REFUSED, 0, why.encode()))

    async def _reach(self, cluster: Client) -> None:
        """Make sure that the cluster answers, unless it just did.

        Raises:
            RequestRefused: It does not.
        """
        if trio.current_time() - self._heard_at < HEARD_S:
            return
        try:
            await cluster.read_barrier(timeout=REACH_S)
        except RequestRefused:
            self._is_cut_off = True
            raise RequestRefused(NO_ANSWER) from None
        self._is_cut_off, self._heard_at = False, trio.current_time()

    async def _look(self) -> None:
        """See whether the cluster answers again, unless that is being done."""
        if self._is_looking:
            return
        assert self._cluster is not None
        self._is_looking = True
        try:
            await self._reach(self._cluster)
        except RequestRefused:
            pass  # whoever asks again has it looked for again
        finally:
            self._is_looking = False


def _here(question: Read | Watch) -> Read | Watch:
    """Return a question without the slot of the cluster that it would wait for in vain."""
    if isinstance(question, Read) and question.level is Level.SESSION:
        return replace(question, level=Level.LINEARIZABLE, at_least=0)  # all that was acknowledged
    return replace(question, at_least=0)


def _result(number: RequestNumber, outcome: Outcome) -> Result:
    match outcome:
        case Done(slot, data):
            return Result(number, Status.DONE, slot, data)
        case Failed(slot, reason):
            return Result(number, Status.FAILED, slot, reason.encode())
        case _:
            return Result(number, Status.REFUSED, 0, outcome.reason.encode())


async def _new_session(talk: Talk) -> SessionId:
    """Have a node open a session. All that were opened before have lower numbers."""
    async with talk() as node:
        while True:
            node.say(OpenSession(1))
            answer = await node.hear()
            if isinstance(answer, SessionOpened):
                return answer.session
            await trio.sleep(RETRY_MS / 1000)
