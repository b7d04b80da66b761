"""The send queue for large responses, with backpressure from each client's read speed.

A batch of results is split over several frames. A single result over ``RESULT_BYTES_MAX`` is
replaced by an error, and an error text over that limit is truncated. Both have the status FAILED,
which clients of every release treat as final, so no client retries on another replica. Only the
copy that is sent changes: the session table and the results digest keep the original.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from operator import itemgetter
from typing import TYPE_CHECKING

from paxos import codec
from paxos.core.ids import ClientId
from paxos.core.messages import (
    Message,
    Read,
    ReadAnswer,
    Result,
    Results,
    Status,
    StatusAnswer,
    Watch,
)
from paxos.core.serving.backpressure import Backpressure
from paxos.errors import RESULT_TOO_LARGE_PREFIX
from paxos.transport import FRAME_BYTES_MAX

if TYPE_CHECKING:
    from paxos.runtime.network.connections import ConnectionManager
    from paxos.runtime.options import NodeOptions

RESULT_OVERHEAD_BYTES = 64
"""Upper bound on the encoding overhead of one result in a frame."""

RESULT_BYTES_MAX = FRAME_BYTES_MAX - RESULT_OVERHEAD_BYTES
"""The largest result of a command, query or watch that a client can receive."""

LARGE_RESPONSE_BYTES = 256 * 1024
"""Larger responses go through the queue. Batches of results are split into parts of this size."""

TRUNCATED_ERROR_BYTES = 4096
"""Bytes kept of an error text that does not fit in a frame."""

DEFERRED_REQUESTS_MAX = 2**17
"""Limit on deferred requests per connection.

It is twice the number of requests that this library's client can have in flight.
"""

POLL_INTERVAL_S = 0.002
"""How often a connection with a backlog is checked.

Polling is needed because transports do not report when a send buffer has drained.
"""

_get_result_data = itemgetter(3)  # Result.data


def payload_bytes(message: Message) -> int:
    """Return the size of the variable-length parts of a response."""
    if type(message) is Results:
        return sum(map(len, map(_get_result_data, message.results))) + RESULT_OVERHEAD_BYTES * len(
            message.results
        )
    if isinstance(message, ReadAnswer):
        return len(message.data)
    return len(message.document) if isinstance(message, StatusAnswer) else 0


def _split_response(message: Message) -> Iterator[Message]:
    """Yield a response as one or more messages that each fit in a frame."""
    if isinstance(message, Results):
        yield from _split_results(message)
    elif isinstance(message, ReadAnswer) and len(message.data) > RESULT_BYTES_MAX:
        status, data = _oversized_result_error(message.status, message.data, "nothing was changed")
        yield replace(message, status=status, data=data)
    else:
        yield message


def _split_results(message: Results) -> Iterator[Results]:
    part: list[Result] = []
    size = 0
    for original in message.results:
        result = original
        if len(result.data) > RESULT_BYTES_MAX:
            effect = f"the command WAS applied, in slot {result.slot}, so do not repeat it"
            status, data = _oversized_result_error(result.status, result.data, effect)
            result = result._replace(status=status, data=data)
        if part and size + len(result.data) > LARGE_RESPONSE_BYTES:
            yield Results(message.session, tuple(part))
            part, size = [], 0
        part.append(result)
        size += len(result.data) + RESULT_OVERHEAD_BYTES
    yield Results(message.session, tuple(part))


def _oversized_result_error(status: int, data: bytes, effect: str) -> tuple[int, bytes]:
    """Return the status and the text that are sent in place of oversized ``data``."""
    if status != Status.DONE:
        # Clients recognize an error by the start of its text.
        return status, b"%b... (truncated from %d bytes)" % (
            data[:TRUNCATED_ERROR_BYTES],
            len(data),
        )
    text = (
        f"{RESULT_TOO_LARGE_PREFIX}{effect}. The state machine returned {len(data)} bytes,"
        " and the limit"
        f" is {RESULT_BYTES_MAX}: return less, or read the data in pages"
    )
    return Status.FAILED, text.encode()


def _memory_bytes(message: Message) -> int:
    """Return the memory cost of a queued response.

    The data of command results is not counted, because the session table holds it anyway.
    """
    if isinstance(message, Results):
        return RESULT_OVERHEAD_BYTES * (1 + len(message.results))
    return RESULT_OVERHEAD_BYTES + payload_bytes(message)


@dataclass(slots=True)
class _ClientQueue:
    messages: deque[Message] = field(default_factory=deque)
    memory_bytes: int = 0


class LargeResponseQueue:
    """Queues large responses, and those behind them, until the client has read earlier ones.

    Args:
        connections: The node's connections.
        backpressure: The replica's backpressure state. This class sets its window.
        options: The limits on slow clients.

    Attributes:
        queues: The queued responses, by client.
    """

    def __init__(
        self, connections: ConnectionManager, backpressure: Backpressure, options: NodeOptions
    ) -> None:
        self._connections = connections
        self._backpressure = backpressure
        self._timeout_s = options.frame_timeout_s
        # A full window plus one frame stays below the limit at which a client is disconnected.
        self._window_bytes = backpressure.window_bytes = options.client_unsent_bytes_max // 4
        self._memory_bytes_max = 4 * options.client_unsent_bytes_max + FRAME_BYTES_MAX
        self._blocked_since: dict[ClientId, float] = {}
        self.queues: dict[ClientId, _ClientQueue] = {}

    def add(self, client: ClientId, message: Message) -> None:
        """Queue a response of any size."""
        queue = self.queues.setdefault(client, _ClientQueue())
        for part in _split_response(message):
            queue.messages.append(part)
            queue.memory_bytes += _memory_bytes(part)

    def send(self, now: float) -> None:
        """Send as many queued responses as each client's window allows."""
        for client, queue in list(self.queues.items()):
            is_connected = True
            while is_connected and queue.messages and self._has_capacity(client, now):
                message = queue.messages.popleft()
                queue.memory_bytes -= _memory_bytes(message)
                is_connected = self._connections.reply(client, [codec.encode(message)])
            if queue.memory_bytes > self._memory_bytes_max:
                self._connections.disconnect_slow_client(client)
            if not (is_connected and queue.messages):
                del self.queues[client]

    def resume(self, now: float) -> list[tuple[ClientId, Read | Watch]]:
        """Return the deferred reads and watches of clients that have caught up."""
        resumed_requests: list[tuple[ClientId, Read | Watch]] = []
        for client in list(self._backpressure.unsent_bytes_by_client):
            if len(self._backpressure.deferred_requests.get(client, ())) > DEFERRED_REQUESTS_MAX:
                self._connections.disconnect_slow_client(client)
            elif client not in self.queues and self._has_capacity(client, now):
                requests = self._backpressure.resume(
                    client, self._connections.client_unsent_bytes(client)
                )
                resumed_requests += [(client, request) for request in requests]
        return resumed_requests

    def remove_client(self, client: ClientId) -> None:
        """Drop the responses of a client that has disconnected."""
        self.queues.pop(client, None)
        self._blocked_since.pop(client, None)

    def _has_capacity(self, client: ClientId, now: float) -> bool:
        """Return whether the client's unsent bytes are within the window, so more can be sent.

        A client that keeps the window full for too long is disconnected.
        """
        if self._connections.client_unsent_bytes(client) <= self._window_bytes:
            self._blocked_since.pop(client, None)
            return True
        if now - self._blocked_since.setdefault(client, now) > self._timeout_s:
            self._connections.disconnect_slow_client(client)
        return False
