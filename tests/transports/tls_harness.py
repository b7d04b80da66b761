"""A listener and a dialer for tests of TLS authentication."""

from __future__ import annotations

import math
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import trio

import transports
from paxos.net.poller import Poller
from paxos.security.credentials import Credentials
from paxos.support.exception_groups import unwrap_groups
from paxos.transport import Channel, ChannelClosed, Transport, TransportError
from tests.waiting import HANG_GUARD_S


class RecordedRejections:
    """Records the reasons of logged connection rejections."""

    def __init__(self) -> None:
        self.told: list[str] = []
        self._changed = trio.Event()

    def warn(self, event: str, why: str, _now: float, *, code: str, remote: str) -> None:
        assert event == "connection refused"
        assert remote.startswith("127.0.0.")
        self.told.append(why)
        self._changed.set()
        self._changed = trio.Event()

    def flush(self, _now: float) -> None:
        pass

    async def heard(self, text: str) -> bool:
        while not any(text in each for each in self.told):
            await self._changed.wait()
        return True


class NoCertificate:
    """Credentials that present no certificate and accept any."""

    def __init__(self, like: Credentials) -> None:
        self._like = like

    def __getattr__(self, name: str) -> Any:
        return getattr(self._like, name)

    def context(self, *, listening: bool) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        return context

    def identify(self, _certificate: Any) -> Any:
        return self._like.own


def transport(scheme: str, credentials: Any) -> Transport:
    url = f"{scheme}://127.0.0.1:0"
    return transports.transport_for(url, credentials=lambda: credentials)


class Endpoint:
    """A poller that is served continuously, as in a node, and what it received."""

    def __init__(self, bell: Poller, nursery: trio.Nursery) -> None:
        self.bell = bell
        self.nursery = nursery
        self.url = ""
        self.accepted: list[Channel] = []
        self._came: dict[Channel, list[bytes]] = {}
        self._ends: dict[Channel, ChannelClosed] = {}
        self._changed = trio.Event()
        nursery.start_soon(self._answer)

    def accept(self, channel: Channel) -> None:
        self.accepted.append(channel)
        self.bell.wake(channel)

    async def _answer(self) -> None:
        while True:
            for channel in await self.bell.wait(math.inf):
                try:
                    self._came.setdefault(channel, []).extend(channel.receive_nowait())
                except ChannelClosed as error:
                    self._ends.setdefault(channel, error)
            self._changed.set()
            self._changed = trio.Event()

    async def until(self, condition: Callable[[], Any]) -> Any:
        while not condition():
            await self._changed.wait()
        return condition()

    async def dial(self, scheme: str, credentials: Any, url: str) -> Channel:
        channel = await transport(scheme, credentials).connect(url, self.bell, self.nursery)
        self.bell.wake(channel)
        return channel

    async def next(self) -> Channel:
        """Return the next connection that was accepted."""
        await self.until(lambda: self.accepted)
        return self.accepted.pop(0)

    async def frames(self, channel: Channel, count: int = 1) -> list[bytes]:
        await self.until(lambda: len(self._came.get(channel, ())) >= count)
        return self._came.pop(channel)

    async def end(self, channel: Channel) -> ChannelClosed:
        """Wait for a channel to close, and return its error."""
        error = await self.until(lambda: self._ends.get(channel))
        assert isinstance(error, ChannelClosed)
        return error


@asynccontextmanager
async def endpoint_pair(scheme: str, credentials: Any) -> AsyncGenerator[tuple[Endpoint, Endpoint]]:
    """One side that listens, and one that may dial it."""
    with Poller() as far_bell, Poller() as near_bell:
        async with trio.open_nursery() as nursery:
            far, near = Endpoint(far_bell, nursery), Endpoint(near_bell, nursery)
            there = transport(scheme, credentials)
            async with there.listen(f"{scheme}://127.0.0.1:0", far_bell, far.accept) as far.url:
                yield far, near
            nursery.cancel_scope.cancel()


async def refused(near: Endpoint, scheme: str, credentials: Any, url: str) -> str:
    """Dial, and return the dialer's error. The connection may briefly appear to succeed."""
    try:
        return str(await near.end(await near.dial(scheme, credentials, url)))
    except TransportError as error:
        return str(error)


async def still_serves(far: Endpoint, near: Endpoint, scheme: str, credentials: Any) -> None:
    """Assert that a client with a valid certificate is served."""
    here = await near.dial(scheme, credentials, far.url)
    there = await far.next()
    here.send_nowait([b"sound"])
    assert await far.frames(there) == [b"sound"]
    here.close()
    there.close()


def in_trio(test: Callable[[], Awaitable[None]]) -> None:
    async def run() -> None:
        with unwrap_groups(), trio.fail_after(HANG_GUARD_S):
            await test()

    trio.run(run)
