"""The dispatch of clients' frames: each becomes an event of the replica, or is answered here.

The runtime itself answers what needs no consensus: status requests, lookups and snapshot downloads.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from paxos import codec
from paxos.core.acl import ADMIN_ROLE_SUFFIX
from paxos.core.events import (
    AdminRequested,
    ClientProved,
    Event,
    ReadsRequested,
    ResultsSubscribed,
    Submission,
    Submitted,
    WatchCancelled,
    WatchRequested,
)
from paxos.core.ids import ClientId, Instant, NodeId, RequestName
from paxos.core.messages import (
    CancelWatch,
    ClientAnswer,
    FindRequest,
    Level,
    Read,
    ReadAnswer,
    Reconfigure,
    SnapshotChunk,
    SnapshotRequest,
    Status,
    StatusAnswer,
    StatusRequest,
    SubscribeResults,
    TakeSnapshot,
    TransferLeader,
    Watch,
)
from paxos.core.replica import Replica
from paxos.net.peer_identity import Role
from paxos.net.status import status_document
from paxos.runtime.disk.snapshots.tasks import SnapshotTasks
from paxos.runtime.extensions import Extensions
from paxos.runtime.network.connections import ConnectionManager, ReceivedFrames
from paxos.runtime.network.request_lookup import find_request
from paxos.runtime.network.request_stats import RequestStats
from paxos.runtime.removal import RemovalWatcher
from paxos.runtime.reporting.redaction import redacted_status
from paxos.transport import Authenticated, Channel

_SUBMISSION_TAGS = tuple(
    bytes([tag])
    for tag in (codec.SUBMIT, codec.OPEN_SESSION, codec.SUBMIT_NAMED, codec.SUBMIT_URGENT)
)
_ADMIN_ROLE_MARK = codec.encode_sender(ADMIN_ROLE_SUFFIX)


class ClientRequestHandler:
    """Decodes and dispatches the requests that reach one node.

    Args:
        node: This node's ID.
        replica: The node's replica. It is only read; changes go through ``handle``.
        connections: The node's connections. One that sends an invalid frame is closed.
        snapshots: Serves snapshot downloads.
        removal_watcher: Tells whether this node was removed from the cluster.
        request_stats: Counts the submissions.
        extensions: On an edge, its forwarder takes the requests for other state machines.
        clients: The connected clients. The caller keeps this set up to date.
        handle: Passes an event to the replica, and executes its effects.
        respond: Buffers a response to a client.
        get_status: Returns the node's status.
    """

    def __init__(
        self,
        node: NodeId,
        replica: Replica,
        connections: ConnectionManager,
        snapshots: SnapshotTasks,
        removal_watcher: RemovalWatcher,
        request_stats: RequestStats,
        extensions: Extensions,
        *,
        clients: set[ClientId],
        handle: Callable[[Event], None],
        respond: Callable[[ClientId, ClientAnswer], None],
        get_status: Callable[[], dict[str, Any]],
    ) -> None:
        self._node = node
        self._replica = replica
        self._connections = connections
        self._snapshots = snapshots
        self._removal_watcher = removal_watcher
        self._request_stats = request_stats
        self._extensions = extensions
        self._clients = clients
        self._handle = handle
        self._respond = respond
        self._get_status = get_status
        self._new_clients: set[ClientId] = set()  # clients that have sent no request yet

    def on_connected(self, client: ClientId) -> None:
        """Expect the first request of a client."""
        self._new_clients.add(client)

    def on_disconnected(self, client: ClientId) -> None:
        """Forget a client, and the work that its requests have started in the runtime."""
        self._new_clients.discard(client)
        self._request_stats.cancel_sample(client)
        self._snapshots.remove_client(client)
        if self._extensions.forwarder is not None:
            self._extensions.forwarder.forget(client)

    def handle(self, received: Iterable[ReceivedFrames], now: Instant) -> None:
        """Pass client requests to the replica, with one event each for submissions and reads."""
        submissions: list[Submission] = []
        reads: list[tuple[ClientId, Read]] = []
        for channel, origin, frames in received:
            # Skip clients that disconnected in this iteration, or the replica would keep them.
            if origin in self._clients:
                if origin in self._new_clients:
                    self._report_identity(origin, channel)
                try:
                    self._handle_client(origin, frames, now, submissions, reads)
                except codec.ProtocolError as error:
                    self._connections.reject(channel, str(error))
        if submissions:
            self._handle(Submitted(submissions, self._connections.has_slow_upload))
        if reads:
            self._handle(ReadsRequested(reads))

    def _report_identity(self, client: ClientId, channel: Channel) -> None:
        """Report a client's authenticated name to the replica, before its first request."""
        self._new_clients.discard(client)
        if isinstance(channel, Authenticated):
            identity = channel.who
            name = identity.proved_name
            mark = codec.encode_sender(name) if name else b""
            role_mark = _ADMIN_ROLE_MARK if name and identity.role is Role.ADMINISTRATOR else b""
            self._handle(ClientProved(client, name, mark, identity.has_admin_role, role_mark))

    def _handle_client(
        self,
        client: ClientId,
        frames: Sequence[bytes],
        now: Instant,
        submissions: list[Submission],
        reads: list[tuple[ClientId, Read]],
    ) -> None:
        if self._extensions.forwarder is not None:
            frames = self._extensions.forwarder.take(client, frames)
        removed = self._removal_watcher.removal is not None  # its state is never updated again
        for frame in frames:
            if frame[:1] in _SUBMISSION_TAGS:
                submission = codec.read_submission(client, frame)
                submissions.append(submission)
                self._request_stats.on_submission(submission, now.monotonic)
                continue
            message = codec.decode_client(frame)
            if removed and isinstance(message, Read | Watch) and _is_follower_read(message):
                text = f"n{self._node} was {self._removal_watcher.removal}: ask a member".encode()
                slot = self._replica.executor.applied_through
                refused = ReadAnswer(message.number, Status.REFUSED, slot, text)
                self._respond(client, refused)
            elif isinstance(message, Read):
                reads.append((client, message))
            elif isinstance(message, Watch):
                self._handle(WatchRequested(client, message))
            elif isinstance(message, CancelWatch):
                if reads:  # it may cancel one of them, so keep the order
                    self._handle(ReadsRequested(reads.copy()))
                    reads.clear()
                self._handle(WatchCancelled(client, message.number))
            elif isinstance(message, SubscribeResults):
                self._handle(ResultsSubscribed(client, message.session))
            elif isinstance(
                message, StatusRequest | FindRequest
            ) and not self._replica.may_see_status(client):
                raise codec.ProtocolError("a site's token may not ask for the node's status")
            elif isinstance(message, StatusRequest):
                self._respond(client, StatusAnswer(message.number, self._encode_status(client)))
            elif isinstance(message, FindRequest):
                request = RequestName(message.session, message.request)
                document = status_document(find_request(self._replica, request, now))
                self._respond(client, StatusAnswer(message.number, document))
            elif isinstance(message, SnapshotRequest):
                if self._replica.may_administer(client):
                    self._snapshots.serve_client(client, message.name, message.offset)
                else:  # the client's earlier TakeSnapshot was denied with a reason
                    self._respond(client, SnapshotChunk(message.name, message.offset, b""))
            elif isinstance(message, Reconfigure | TransferLeader | TakeSnapshot):
                self._handle(AdminRequested(client, message))

    def _encode_status(self, client: ClientId) -> bytes:
        """Return the status as JSON. Stored data is redacted for all but administrators."""
        status = self._get_status()
        is_trusted = self._replica.may_administer(client)
        return status_document(status if is_trusted else redacted_status(status))


def _is_follower_read(message: Read | Watch) -> bool:
    return isinstance(message, Watch) or message.level is not Level.LINEARIZABLE
