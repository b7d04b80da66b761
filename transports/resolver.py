"""Name lookups that outlast a connection attempt, so that slow DNS only delays a connection.

A lookup takes 5 s while the first name server is down, which is longer than an attempt may take.
So it runs on by itself, and its answer serves the next attempt. Every attempt asks again, because a
host may have moved, and uses the previous answer only if the new one is late or DNS is down.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from ipaddress import ip_address
from itertools import chain, zip_longest

import trio

DNS_FAILURE_TEXT = "DNS lookup of"
"""Begins the reason of a connection error, so that advice can tell it from a lost node."""

FRESH_ANSWER_WAIT_S = 0.5
"""How long an attempt waits for a lookup if there is the outcome of a recent one."""

RECENT_S = 30.0
"""An older outcome is used only once the lookup has taken as long as an attempt may."""

NEXT_ADDRESS_DELAY_S = 0.25
"""When to try a host's next address beside one that is silent, as RFC 8305 recommends."""

HOSTS_MAX = 1024
"""How many hosts are remembered. Members come and go, so the oldest is forgotten."""


class LookupFailed(Exception):
    """No address of a host is known yet. The message is the reason."""


class _Host:
    """The latest answer for one name. At most one lookup runs, because each takes a thread."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._addresses: list[str] = []
        self._error: Exception | None = None
        self._started_at = 0.0
        self._recent_until = float("-inf")
        self._finished: trio.Event | None = None  # None between lookups

    async def resolve(self, timeout_s: float) -> list[str]:
        if (finished := self._finished) is None:
            finished = self._finished = trio.Event()
            self._started_at = trio.current_time()
            trio.lowlevel.spawn_system_task(self._look_up, finished)
        wait_s = FRESH_ANSWER_WAIT_S if self._started_at < self._recent_until else timeout_s
        with trio.move_on_at(self._started_at + wait_s):
            await finished.wait()
        if self._addresses:
            return self._addresses
        if isinstance(self._error, ValueError):  # from IDNA encoding
            raise ValueError(str(self._error))
        raise LookupFailed(getattr(self._error, "strerror", None) or self._error or "no answer yet")

    async def _look_up(self, finished: trio.Event) -> None:
        try:
            found = await trio.socket.getaddrinfo(self._name, 0, type=socket.SOCK_STREAM)
        except Exception as error:  # noqa: BLE001 - ``resolve`` reports it
            self._error = error
            if isinstance(error, socket.gaierror) and error.errno != socket.EAI_AGAIN:
                self._addresses = []  # the name is gone, and another host may have its address
        else:
            families: dict[int, list[str]] = {}
            for family, *_, (address, _port, *ipv6) in found:
                scope = f"%{ipv6[1]}" if ipv6 and ipv6[1] else ""
                families.setdefault(family, []).append(f"{address}{scope}")
            # Alternate the families, because one of them may be unreachable as a whole.
            self._addresses = list(filter(None, chain(*zip_longest(*families.values()))))
        finally:
            self._finished = None
            self._recent_until = trio.current_time() + RECENT_S
            finished.set()


_hosts: trio.lowlevel.RunVar[dict[str, _Host]] = trio.lowlevel.RunVar("hosts")


async def resolve(name: str, timeout_s: float) -> list[str]:
    """Return the IP addresses of a host.

    Raises:
        LookupFailed: The lookup has failed, or is still running.
        ValueError: The name is invalid.
    """
    with suppress(ValueError):
        ip_address(name)
        return [name]
    hosts: dict[str, _Host] = _hosts.get({})
    _hosts.set(hosts)
    if name not in hosts and len(hosts) >= HOSTS_MAX:
        del hosts[next(iter(hosts))]
    return await hosts.setdefault(name, _Host(name)).resolve(timeout_s)


async def connect_to_any(addresses: list[str], port: int) -> trio.SocketStream:
    """Return a connection to the first address that accepts, or raise the first ``OSError``."""
    if len(addresses) == 1:
        return await trio.open_tcp_stream(addresses[0], port)
    streams: list[trio.SocketStream] = []
    errors: list[OSError] = []

    async def attempt(address: str, failed: trio.Event) -> None:
        try:
            streams.append(await trio.open_tcp_stream(address, port))
            nursery.cancel_scope.cancel()
        except OSError as error:
            errors.append(error)
            failed.set()

    try:
        async with trio.open_nursery() as nursery:
            for each in addresses:
                nursery.start_soon(attempt, each, failed := trio.Event())
                with trio.move_on_after(NEXT_ADDRESS_DELAY_S):
                    await failed.wait()
        if not streams:
            raise errors[0]
        return streams.pop(0)
    finally:
        for stream in streams:
            stream.socket.close()
