"""Fair queuing of the writes of a gateway's connections, which share a client of the cluster.

The client sends commands in order of arrival. The gateway therefore hands it only as much as it
sends at once, and decides here which write is next. Each flow gets an equal share of the bytes, so
a small write waits for no more than one large one (self-clocked fair queuing).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from heapq import heappop, heappush
from itertools import count
from typing import Final, TypeVar

import trio

from paxos.core.client import WINDOW_BYTES
from paxos.gateway.wire.exchange import overloaded
from paxos.gateway.wire.limits import BULK_BYTES
from paxos.gateway.wire.rpc import Call, Message

WRITE_BYTES: Final = 1024
"""What a write counts besides its data. This limits the number of small writes in flight."""

T = TypeVar("T")


class FairQueue:
    """The writes that wait for their turn. The gateway's memory budget limits their size.

    Args:
        timeout_s: How long a write waits while no other write succeeds.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._in_flight = 0
        self._served = 0  # the bytes that a flow with a constant backlog would have sent by now
        self._succeeded_at = -timeout_s
        self._arrivals = count()
        self._turns: list[tuple[int, int, trio.Event]] = []  # a heap
        self._sizes: dict[trio.Event, int] = {}  # of the writes that still wait

    async def run(self, call: Call, request: Message, write: Callable[[], Awaitable[T]]) -> T:
        """Call ``write`` when it is the turn of ``request``.

        Raises:
            RpcError: The queue has stalled. The write had no effect.
        """
        size = WRITE_BYTES + request.ByteSize()
        turn = None
        try:
            if self._in_flight < WINDOW_BYTES:
                self._in_flight += size
            else:
                turn = self._enqueue(call, size)
                await self._wait(turn)
            result = await write()
            self._succeeded_at = trio.current_time()
            return result
        finally:
            if turn is None or turn.is_set():
                self._release(size)
            else:
                del self._sizes[turn]

    def _enqueue(self, call: Call, size: int) -> trio.Event:
        # A connection has two flows, because a program's locks share it with its bulk writes.
        state, flow, turn = call.connection.state, (self, size >= BULK_BYTES), trio.Event()
        state[flow] = max(state.get(flow, 0), self._served) + size
        heappush(self._turns, (state[flow], next(self._arrivals), turn))
        self._sizes[turn] = size
        return turn

    async def _wait(self, turn: trio.Event) -> None:
        since = trio.current_time()
        while True:
            with trio.move_on_at(since + self._timeout_s):
                return await turn.wait()
            if self._succeeded_at <= since:
                raise overloaded()
            since = self._succeeded_at

    def _release(self, size: int) -> None:
        self._in_flight -= size
        while self._turns and self._in_flight < WINDOW_BYTES:
            self._served, _, turn = heappop(self._turns)
            if turn in self._sizes:
                self._in_flight += self._sizes.pop(turn)
                turn.set()
