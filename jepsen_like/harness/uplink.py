"""A transport for an edge's connections to its cluster, which a test's thread can cut."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, contextmanager, suppress

import trio

import transports
from paxos.net.poller import Poller
from paxos.transport import Channel, TransportError


class Uplink:
    """Connects over Unix sockets, except while it is cut. One event loop must use it."""

    schemes: tuple[str, ...] = ("unix",)

    def __init__(self) -> None:
        self._cuts = 0
        self._channels: list[tuple[Channel, Poller]] = []
        self._token: trio.lowlevel.TrioToken | None = None

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        """See ``Transport``."""
        self._token = trio.lowlevel.current_trio_token()
        channel = await transports.transport_for(url).connect(url, doorbell, nursery)
        if self._cuts:  # only now, because a cut may begin meanwhile
            channel.close()
            raise TransportError(f"cannot connect to {url}: the test has taken the edge offline")
        self._channels.append((channel, doorbell))
        return channel

    def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AbstractAsyncContextManager[str]:
        """See ``Transport``."""
        return transports.transport_for(url).listen(url, doorbell, accept)

    @contextmanager
    def cut(self) -> Iterator[None]:
        """Close every connection before the block begins, and refuse new ones until it ends."""
        self._cuts += 1
        try:
            if self._token is not None:
                # Not ``trio.from_thread``, which refuses a test that runs in trio itself.
                done: Future[None] = Future()
                with suppress(trio.RunFinishedError):  # the test has closed the edge
                    self._token.run_sync_soon(self._close_channels, done)
                    done.result()
            yield
        finally:
            self._cuts -= 1

    def _close_channels(self, done: Future[None]) -> None:
        try:
            while self._channels:
                channel, poller = self._channels.pop()
                if not channel.closed:
                    channel.close()
                    poller.wake(channel)
        finally:
            done.set_result(None)
