"""Fair queuing of the writes of a gateway's connections, which share a client of the cluster.

The client sends commands in order of arrival. The gateway therefore hands it only a small window,
and decides here which write is next. Each flow gets an equal share of the bytes, so
a small write waits for no more than one large one (self-clocked fair queuing).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from heapq import heappop, heappush
from itertools import count
from typing import Final, TypeVar

import trio

from paxos.gateway.wire.exchange import overload_error
from paxos.gateway.wire.limits import BULK_THRESHOLD_BYTES
from paxos.gateway.wire.rpc import Call, Message

WINDOW_BYTES: Final = 2 * 1024 * 1024
"""No further write is handed to the client while this many bytes are in flight: two batches."""

WRITE_OVERHEAD_BYTES: Final = 1024
"""What a write counts besides its data. This limits the number of small writes in flight."""

T = TypeVar("T")


class FairQueue:
    """The writes that wait for their turn. The gateway's memory budget limits their size.

    Args:
        timeout_s: How long a write waits while no other write succeeds.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._in_flight_bytes = 0
        # The bytes that a flow with a constant backlog would have sent by now.
        self._virtual_time = 0
        self._last_success_at = -timeout_s
        self._arrival_counter = count()
        self._waiter_heap: list[tuple[int, int, trio.Event]] = []  # a heap
        self._queued_write_sizes: dict[trio.Event, int] = {}  # of the writes that still wait

    async def run(self, call: Call, request: Message, write: Callable[[], Awaitable[T]]) -> T:
        """Call ``write`` when it is the turn of ``request``.

        Raises:
            RpcError: The queue has stalled. The write had no effect.
        """
        size = WRITE_OVERHEAD_BYTES + request.ByteSize()
        admit_event = None
        try:
            if self._in_flight_bytes < WINDOW_BYTES:
                self._in_flight_bytes += size
            else:
                admit_event = self._enqueue(call, size)
                await self._wait(admit_event)
            result = await write()
            self._last_success_at = trio.current_time()
            return result
        finally:
            if admit_event is None or admit_event.is_set():
                self._release(size)
            else:
                del self._queued_write_sizes[admit_event]

    def _enqueue(self, call: Call, size: int) -> trio.Event:
        # A connection has two flows, because a program's locks share it with its bulk writes.
        state = call.connection.state
        flow = (self, size >= BULK_THRESHOLD_BYTES)
        admit_event = trio.Event()
        state[flow] = max(state.get(flow, 0), self._virtual_time) + size
        heappush(self._waiter_heap, (state[flow], next(self._arrival_counter), admit_event))
        self._queued_write_sizes[admit_event] = size
        return admit_event

    async def _wait(self, admit_event: trio.Event) -> None:
        since = trio.current_time()
        while True:
            with trio.move_on_at(since + self._timeout_s):
                return await admit_event.wait()
            if self._last_success_at <= since:
                raise overload_error()
            since = self._last_success_at

    def _release(self, size: int) -> None:
        self._in_flight_bytes -= size
        while self._waiter_heap and self._in_flight_bytes < WINDOW_BYTES:
            self._virtual_time, _, admit_event = heappop(self._waiter_heap)
            if admit_event in self._queued_write_sizes:
                self._in_flight_bytes += self._queued_write_sizes.pop(admit_event)
                admit_event.set()
