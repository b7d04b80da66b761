"""Backpressure for reads and watches with large responses.

A query of a few bytes can have a response of megabytes, and a client may send thousands at once. A
replica that computed all those responses in one step would run out of memory, so it adds up the
size of each client's large responses. Once the total exceeds ``window_bytes``, the replica defers
that client's other reads and watches. The runtime reports how much the client has left to read, and
resubmits the deferred requests.
"""

from __future__ import annotations

import sys
from collections import deque
from itertools import islice

from paxos.core.ids import ClientId
from paxos.core.messages import FreshRead, Level, Read, Watch
from paxos.core.serving.reads.staleness import TimedRead

SMALL_RESPONSE_BYTES_MAX = 1024
"""Responses up to this size are not counted.

They need no backpressure: by default, a client's ``Limits.reads_max`` responses take only 10 MB.
"""

RESUME_BATCH_MAX = 256
"""The maximum number of deferred requests that are resumed at once.

Resuming more would waste work, because most of them may be deferred again.
"""


class Backpressure:
    """The unsent responses and deferred requests of each client.

    Attributes:
        window_bytes: The limit on a client's unsent responses. Unlimited until a runtime sets it.
        unsent_bytes_by_client: Bytes of unsent responses, for the clients that have large ones.
        congested_clients: The clients that are over the window.
        deferred_requests: The requests that wait for their client to read.
    """

    def __init__(self) -> None:
        self.window_bytes = sys.maxsize
        self.unsent_bytes_by_client: dict[ClientId, int] = {}
        self.congested_clients: set[ClientId] = set()
        self.deferred_requests: dict[ClientId, deque[Read | Watch]] = {}

    def count(self, client: ClientId, size: int) -> None:
        """Count a response of ``size`` bytes."""
        self.unsent_bytes_by_client[client] = self.unsent_bytes_by_client.get(client, 0) + size
        if self.unsent_bytes_by_client[client] > self.window_bytes:
            self.congested_clients.add(client)

    def defer(self, client: ClientId, request: Read | Watch) -> None:
        """Keep a request of a congested client, in the form in which it arrived."""
        if isinstance(request, TimedRead):
            fields = (request.number, request.level, request.machine, request.query)
            request = FreshRead(*fields, request.at_least, request.max_age)
        self.deferred_requests.setdefault(client, deque()).append(request)

    def cancel(self, client: ClientId, number: int) -> None:
        """Drop a deferred watch that its client has canceled."""
        if client in self.deferred_requests:
            self.deferred_requests[client] = deque(
                each for each in self.deferred_requests[client] if each.number != number
            )

    def resume(self, client: ClientId, unsent_bytes: int) -> list[Read | Watch]:
        """Record what a client has left to read; return the requests to submit again."""
        self.unsent_bytes_by_client[client] = unsent_bytes
        if unsent_bytes > self.window_bytes:
            return []
        self.congested_clients.discard(client)
        waiting = self.deferred_requests.pop(client, deque())
        if len(waiting) > RESUME_BATCH_MAX:
            # A lock handover takes a watch and a session read, so those do not wait for a backlog
            # of other reads. They leave half of the places to it.
            control_requests = (
                e for e in waiting if isinstance(e, Watch) or e.level is Level.SESSION
            )
            first = list(islice(control_requests, RESUME_BATCH_MAX // 2))
            prioritized_ids = {each.number for each in first}
            waiting = deque(
                [*first, *(each for each in waiting if each.number not in prioritized_ids)]
            )
        resumed_requests = [waiting.popleft() for _ in range(min(len(waiting), RESUME_BATCH_MAX))]
        if waiting:
            self.deferred_requests[client] = waiting
        elif not unsent_bytes:
            del self.unsent_bytes_by_client[client]
        return resumed_requests

    def forget(self, client: ClientId) -> None:
        """Drop everything about a client."""
        self.unsent_bytes_by_client.pop(client, None)
        self.congested_clients.discard(client)
        self.deferred_requests.pop(client, None)
