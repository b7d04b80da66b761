"""Request forwarding from an edge to the cluster, for state machines such as the task log.

The forwarder responds like a replica. If the cluster is unreachable, it rejects commands as
overloaded, and the client retries until its timeout. An outage therefore does not leave the outcome
of these commands unknown, and no task is claimed without its worker knowing. A forwarded command is
retried in the edge's upstream session until there is a response. Client retries are deduplicated,
so each command is applied at most once.

Client sessions are kept only in memory. A session that may have been lost, through eviction or a
restart, is reported as expired. The client then opens a new session, and reports the outcome of its
in-flight commands as unknown.

The upstream client is replaced when the edge's view has moved on, for example after a restore. The
outcome of its in-flight commands is then unknown: the restored state may already include them.
A restore also ends each connection's waiting watches, or else its next one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from typing import NamedTuple, NoReturn

import trio

from paxos import codec
from paxos.client.admin.node_connection import NodeConnection
from paxos.client.client import Client
from paxos.client.forwarded_watches import describe_new_upstream
from paxos.client.freshness import MAX_AGE_S, Answer, LevelName
from paxos.core.acl import ACCESS, NOT_ALLOWED
from paxos.core.client.events import Done, Failed, Outcome, Unknown
from paxos.core.client.protocol import MACHINE_NAME_LENGTH_MAX
from paxos.core.client.urgency import UrgentCommand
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
    UrgentSubmit,
    Watch,
)
from paxos.core.serving.purge import PURGE_MACHINE
from paxos.edge.send_gate import SendGate
from paxos.edge.upstream_view import MEMBERS_QUERY, UpstreamView
from paxos.error_texts import OtherCluster
from paxos.errors import ConnectionDenied, RequestFailed, RequestRefused, encode_request_error
from paxos.runtime.node import Node
from paxos.security.errors import CredentialsInvalid

PROBE_TIMEOUT_S = 1.0
"""The timeout of the upstream liveness check.

It is half the time that a client waits before dropping its connection to the edge. A dropped
connection would make the outcome of the client's in-flight commands unknown.
"""

PROBE_INTERVAL_S = 1.0
"""The liveness check is skipped for this long after an upstream response."""

RETRY_DELAY_MS = 500
"""The delay after which a client should retry a rejected command."""

QUEUE_RETRY_MS = 20
"""The same delay for a ``send``, which waits only for the edge's disk."""

CERTIFICATE_RETRY_S = 5.0
"""The interval at which an unusable certificate is read again."""

SESSIONS_MAX = 1000
UNACKED_REQUESTS_MAX = 10_000
"""The limit on unacknowledged requests per session, which matches that of a replica."""

UNREACHABLE_MESSAGE = "this edge cannot reach the cluster"
STARTING_MESSAGE = "this edge is starting"
REPLACED_MESSAGE = "this edge has moved to a restored cluster, or to new hosts"
QUEUE_CLOSED_MESSAGE = "this edge is preparing its disk for sent commands; see its log"

_NOT_FORWARDED = (
    f"{NOT_ALLOWED}an edge does not purge the cluster or change its policy: connect to a replica"
).encode()
"""The edge would send the command with its own identity, which may be an administrator's."""

NodeConnector = Callable[[], AbstractAsyncContextManager[NodeConnection]]

_LEVEL_NAMES: Mapping[Level, LevelName] = {
    Level.LOCAL: "local",
    Level.SESSION: "session",
    Level.LINEARIZABLE: "linearizable",
}


class _PendingRead(NamedTuple):
    scope: trio.CancelScope
    is_watch: bool


class _Session:
    """A session's accepted requests, and the results that its client has not acknowledged."""

    __slots__ = ("acked_through", "client", "results")

    def __init__(self) -> None:
        self.acked_through: RequestNumber = 0
        self.client: ClientId = 0
        """The session's latest connection. A client gets a new ID when it reconnects."""
        self.results: dict[RequestNumber, Result | None] = {}
        """Results by request number. None means that the request is in flight."""

    def acknowledge(self, through: RequestNumber) -> None:
        """Discard the results up to ``through``. Those requests are never forwarded again."""
        self.acked_through = max(self.acked_through, through)
        for number in [number for number in self.results if number <= through]:
            del self.results[number]


class UpstreamForwarder:
    """Forwards the requests of an edge's clients to the cluster.

    Args:
        node: The edge's node.
        local_machine: The name of the state machine that the node serves locally.
        send_gate: Says whether the node can take commands for its send queues yet.
        view: Opens a client of the replicas, and says when it must be replaced.

    Attributes:
        cluster_id: The cluster to which requests go, or "". It may lag behind the view's.
    """

    def __init__(
        self, node: Node, local_machine: str, send_gate: SendGate, view: UpstreamView
    ) -> None:
        self._view = view
        self.cluster_id = view.cluster_id
        self._cluster_id_by_client: dict[ClientId, str] = {}  # what each was last told
        self._node = node
        self._send_gate = send_gate
        # ACL requests and liveness checks are also local.
        self._local_machines = (local_machine, ACCESS, "")
        self._sessions: dict[SessionId, _Session] = {}  # least recently used first
        self._max_evicted_session_id: SessionId | None = None  # None until ``run`` sets it
        self._pending_reads: dict[tuple[ClientId, int], _PendingRead] = {}
        self._last_response_at = -PROBE_INTERVAL_S
        self._is_offline = False  # the last liveness check failed
        self._open_error = ""  # why the upstream client cannot be opened
        self._is_probing = False  # a background liveness check is running
        self._cluster: Client | None = None
        self._nursery: trio.Nursery | None = None
        self._first_request_event = trio.Event()  # set by the first request to forward
        self._ready_event = trio.Event()

    @property
    def trouble(self) -> str | None:
        """Why requests are not forwarded, as of the last attempt, or None."""
        silence = f"the leader has not responded within {PROBE_TIMEOUT_S:g} s"
        return self._open_error or (silence if self._is_offline else None)

    @property
    def _unreachable_reason(self) -> str:
        return ": ".join(filter(None, (UNREACHABLE_MESSAGE, self._view.objection)))

    async def run(self, connect: NodeConnector) -> NoReturn:
        """Forward requests until cancelled. The upstream client connects on the first request.

        Args:
            connect: Opens a connection to the edge's node.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._expire_earlier_sessions, connect)
            while True:
                try:
                    async with self._view.open_client() as cluster:
                        await self._forward_until_outdated(cluster)
                except CredentialsInvalid as error:
                    self._open_error = f"{UNREACHABLE_MESSAGE}: {error}"
                    await trio.sleep(CERTIFICATE_RETRY_S)

    async def _expire_earlier_sessions(self, connect: NodeConnector) -> None:
        await self._first_request_event.wait()  # it takes a write, and the disk may be full
        self._max_evicted_session_id = await _new_session(connect)
        self._ready_event.set()

    async def _forward_until_outdated(self, cluster: Client) -> None:
        self._cluster, self._open_error, self._is_offline = cluster, "", False
        view = self._view
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            try:
                while True:
                    self.cluster_id = view.cluster_id
                    if view.is_outdated(cluster):
                        break
                    if self._is_offline:  # so that ``trouble`` ends without a further request
                        nursery.start_soon(self._probe)
                    await view.wait_for_contact()
            finally:
                self._nursery = None
            nursery.cancel_scope.cancel()
        self._end_cancelled_requests()

    def _end_cancelled_requests(self) -> None:
        """Make clients repeat their reads, and keep their commands from being forwarded twice."""
        reads, self._pending_reads = self._pending_reads, {}
        watchers = {client for (client, _), each in reads.items() if each.is_watch}
        notices = {client: self._take_restore_notice(client) for client in watchers}
        for client, number in reads:
            self._refuse(client, number, notices.get(client) or REPLACED_MESSAGE)
        for session in self._sessions.values():
            for number, result in session.results.items():
                if result is None:
                    session.results[number] = _outcome_to_result(number, Unknown(REPLACED_MESSAGE))

    def _take_restore_notice(self, client: ClientId) -> str:
        """Return why a client's watches must end, once per restore, and otherwise ""."""
        if client not in self._cluster_id_by_client:
            return ""  # it has disconnected
        known = self._cluster_id_by_client[client]
        self._cluster_id_by_client[client] = self.cluster_id
        return "" if known in ("", self.cluster_id) else describe_new_upstream(self.cluster_id)

    # --- called by the node -----------------------------------------------------------------------

    def take(self, client: ClientId, frames: Sequence[bytes]) -> Sequence[bytes]:
        """Consume the frames to be forwarded, and return those that the node must handle."""
        if not self._cluster_id_by_client.get(client):
            self._cluster_id_by_client[client] = self.cluster_id
        return [local_frame for frame in frames if (local_frame := self._intercept(client, frame))]

    def forget(self, client: ClientId) -> None:
        """Cancel the reads and watches of a disconnected client. Its commands continue."""
        for each in [each for each in self._pending_reads if each[0] == client]:
            self._pending_reads.pop(each).scope.cancel()
        self._cluster_id_by_client.pop(client, None)

    def _intercept(self, client: ClientId, frame: bytes) -> bytes:
        """Return the frame for the node to handle, or empty bytes if it was consumed."""
        try:
            message = codec.decode_client(frame)
        except codec.ProtocolError:
            return frame  # the node handles malformed frames
        if isinstance(message, CancelWatch):
            pending = self._pending_reads.pop((client, message.number), None)
            if pending is not None:
                pending.scope.cancel()
                return b""
        if not isinstance(message, Submit | Read | Watch):
            return frame
        if isinstance(message, Read) and (message.machine, message.query) == MEMBERS_QUERY:
            urls = "\n".join(self._view.members).encode()
            self._node.answer(client, ReadAnswer(message.number, Status.DONE, 0, urls))
            return b""
        if isinstance(message, Submit) and message.session in self._sessions:
            # Also for a local state machine, and for the request that closes the session.
            self._sessions[message.session].acknowledge(message.acked_through)
        if (
            message.machine in self._local_machines
            or len(message.machine) > MACHINE_NAME_LENGTH_MAX
        ):
            if isinstance(message, Submit) and not self._send_gate.admits(message.commands):
                self._reject_for_retry(client, message, QUEUE_CLOSED_MESSAGE, QUEUE_RETRY_MS)
                return b""
            # ``at_least`` may be a slot of the cluster, which the edge's log might never reach.
            if isinstance(message, Submit) or message.at_least <= self._node.applied_through:
                return frame
            return codec.encode(_strip_min_slot(message))
        self._forward(client, message)
        return b""

    def _forward(self, client: ClientId, message: Submit | Read | Watch) -> None:
        if isinstance(message, Submit) and message.machine == PURGE_MACHINE:
            numbers = range(message.first, message.first + len(message.commands))
            results = tuple(Result(each, Status.REFUSED, 0, _NOT_FORWARDED) for each in numbers)
            self._node.answer(client, Results(message.session, results))
        elif isinstance(message, Submit):
            self._submit(client, message)
        elif isinstance(message, Watch) and (notice := self._take_restore_notice(client)):
            self._refuse(client, message.number, notice)
        elif self._nursery is None or self._open_error:
            self._refuse(client, message.number, self._open_error or STARTING_MESSAGE)
        elif self._is_offline and isinstance(message, Read):
            self._nursery.start_soon(self._probe)
            self._refuse(client, message.number, self._unreachable_reason)
        else:
            self._nursery.start_soon(self._forward_read, client, message)

    # --- commands ---------------------------------------------------------------------------------

    def _submit(self, client: ClientId, submit: Submit) -> None:
        if self._nursery is None or self._open_error or not self._ready_event.is_set():
            self._first_request_event.set()
            retry_ms = RETRY_DELAY_MS if self._open_error else 0
            self._reject_for_retry(client, submit, self._open_error or STARTING_MESSAGE, retry_ms)
            return
        if self._is_offline:  # reject now: after a timeout, the outcome would be unknown
            self._nursery.start_soon(self._probe)
            self._reject_for_retry(client, submit, self._unreachable_reason)
            return
        session = self._get_or_create_session(submit.session)
        if session is None:
            numbers = range(submit.first, submit.first + len(submit.commands))
            reason = b"this edge has restarted, or has evicted the session"
            expired = tuple(Result(each, Status.EXPIRED, 0, reason) for each in numbers)
            self._node.answer(client, Results(submit.session, expired))
            return
        session.client = client
        results = session.results
        if len(results) + len(submit.commands) > UNACKED_REQUESTS_MAX:
            self._reject_for_retry(
                client, submit, "too many requests of this session are in flight"
            )
            return
        commands = dict(enumerate(submit.commands, submit.first))
        cached_results = tuple(
            each for number in commands if (each := results.get(number)) is not None
        )
        if cached_results:
            self._node.answer(client, Results(submit.session, cached_results))
        new_commands = {
            number: each
            for number, each in commands.items()
            if number > session.acked_through and number not in results
        }
        if new_commands:
            results.update(dict.fromkeys(new_commands))
            self._nursery.start_soon(self._forward_commands, session, submit, new_commands)

    def _get_or_create_session(self, number: SessionId) -> _Session | None:
        """Look up or create a session. Return None if it may have been lost."""
        session = self._sessions.pop(number, None)
        assert self._max_evicted_session_id is not None  # set by ``run``
        if session is None:
            if number <= self._max_evicted_session_id:
                return None
            session = _Session()
        self._sessions[number] = session
        if len(self._sessions) > SESSIONS_MAX:
            oldest = next(iter(self._sessions))
            del self._sessions[oldest]
            self._max_evicted_session_id = max(self._max_evicted_session_id, oldest)
        return session

    async def _forward_commands(
        self, session: _Session, submit: Submit, commands: dict[RequestNumber, bytes]
    ) -> None:
        """Submit commands to the cluster, and send the results to the client."""
        assert self._cluster is not None
        results = session.results
        try:
            await self._check_reachable(self._cluster)
        except RequestRefused as error:
            for number in commands:
                results.pop(number, None)
            self._reject_for_retry(session.client, submit, str(error))
            return
        kind = UrgentCommand if isinstance(submit, UrgentSubmit) else bytes
        outcomes = await self._cluster.submit_many(submit.machine, [*map(kind, commands.values())])
        replies: list[Result] = []
        for number, outcome in zip(commands, outcomes, strict=True):
            if number not in results:
                continue  # the client has cancelled it
            results[number] = result = _outcome_to_result(number, outcome)
            if isinstance(outcome, Done | Failed):
                self._last_response_at = trio.current_time()
            # The protocol has no "unknown" status. Send nothing now, and refuse the client's retry.
            if not isinstance(outcome, Unknown):
                replies.append(result)
        self._node.answer(session.client, Results(submit.session, tuple(replies)))

    def _reject_for_retry(
        self, client: ClientId, submit: Submit, reason: str, retry_ms: int = RETRY_DELAY_MS
    ) -> None:
        self._node.answer(client, Overloaded(submit.session, submit.first, retry_ms, reason))

    # --- reads and watches ------------------------------------------------------------------------

    async def _forward_read(self, client: ClientId, request: Read | Watch) -> None:
        """Forward a read or watch, and send the response to the client."""
        key = (client, request.number)
        with trio.CancelScope() as scope:
            self._pending_reads[key] = pending = _PendingRead(scope, isinstance(request, Watch))
            self._first_request_event.set()
            await self._ready_event.wait()
            assert self._cluster is not None
            try:
                self._node.answer(client, await self._read_upstream(self._cluster, request))
            except RequestFailed as error:
                text = encode_request_error(error).encode()
                response = ReadAnswer(request.number, Status.FAILED, error.slot, text)
                self._node.answer(client, response)
            except RequestRefused as error:
                self._refuse(client, request.number, str(error))
        if self._pending_reads.get(key) is pending:
            del self._pending_reads[key]

    async def _read_upstream(self, cluster: Client, request: Read | Watch) -> ClientAnswer:
        number, machine, query = request.number, request.machine, request.query
        if isinstance(request, Watch):
            event = await self._watch_upstream(cluster, request)
            return ReadAnswer(number, Status.DONE, event.slot, event.data)
        await self._check_reachable(cluster)
        if isinstance(request, FreshRead):
            max_age = min(request.max_age / 1e6, MAX_AGE_S)
            response = await cluster.read(machine, query, max_age=max_age)
            age = int((response.age or 0) * 1e6)
            return FreshAnswer(number, Status.DONE, response.slot, response.data, age)
        response = await cluster.read(machine, query, level=_LEVEL_NAMES[request.level])
        return ReadAnswer(number, Status.DONE, response.slot, response.data)

    async def _watch_upstream(self, cluster: Client, watch: Watch) -> Answer:
        while True:
            try:
                return await cluster.watch_once(watch.machine, watch.query)
            except ConnectionDenied as denial:
                if not isinstance(denial, OtherCluster) or self._view.is_pinned:
                    raise
            # The follower has yet to check for a successor. A worker would exit at this denial.
            await trio.sleep(RETRY_DELAY_MS / 1000)

    def _refuse(self, client: ClientId, number: int, reason: str) -> None:
        self._node.answer(client, ReadAnswer(number, Status.REFUSED, 0, reason.encode()))

    async def _check_reachable(self, cluster: Client) -> None:
        """Check that the cluster is reachable, unless it responded recently.

        Raises:
            RequestRefused: The cluster is unreachable.
        """
        if trio.current_time() - self._last_response_at < PROBE_INTERVAL_S:
            return
        try:
            await cluster.read_barrier(timeout=PROBE_TIMEOUT_S)
        except RequestRefused:
            self._is_offline = True
            raise RequestRefused(self._unreachable_reason) from None
        self._is_offline, self._last_response_at = False, trio.current_time()

    async def _probe(self) -> None:
        """Check whether the cluster is reachable again, unless a check is already running."""
        if self._is_probing:
            return
        assert self._cluster is not None
        self._is_probing = True
        try:
            await self._check_reachable(self._cluster)
        except RequestRefused:
            pass  # the next request triggers another check
        finally:
            self._is_probing = False


def _strip_min_slot(request: Read | Watch) -> Read | Watch:
    """Return the request without its minimum slot, which refers to the cluster's log."""
    if isinstance(request, Read) and request.level is Level.SESSION:
        return replace(request, level=Level.LINEARIZABLE, at_least=0)  # at least as fresh
    return replace(request, at_least=0)


def _outcome_to_result(number: RequestNumber, outcome: Outcome) -> Result:
    match outcome:
        case Done(slot, data):
            return Result(number, Status.DONE, slot, data)
        case Failed(slot, reason):
            return Result(number, Status.FAILED, slot, reason.encode())
        case _:
            return Result(number, Status.REFUSED, 0, outcome.reason.encode())


async def _new_session(connect: NodeConnector) -> SessionId:
    """Open a session on a node and return its ID, which exceeds all earlier session IDs."""
    async with connect() as node:
        while True:
            node.send(OpenSession(1))
            response = await node.receive()
            if isinstance(response, SessionOpened):
                return response.session
            await trio.sleep(RETRY_DELAY_MS / 1000)
