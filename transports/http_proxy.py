"""Connections out through an HTTP proxy (CONNECT), for machines that may not dial out otherwise.

Owns the request for a tunnel and where its password goes: to that proxy, and into no text. The
proxy looks up the host. This machine, and what NO_PROXY names, is dialled directly.
"""

from __future__ import annotations

import base64
import os
from dataclasses import dataclass, field
from functools import partial
from urllib.parse import unquote, urlsplit

import trio

from paxos.transport import TransportError
from transports import address
from transports.address import Address

ENVIRONMENT = ("HTTPS_PROXY", "https_proxy")
"""Where most programs look for a proxy. It counts for encrypted connections to other machines."""

ANSWER_BYTES_MAX = 16 * 1024
"""The largest answer to a request for a tunnel."""

_PORT = 3128
_WANTED = "write it like http://user:password@proxy.example:3128"


@dataclass(frozen=True, slots=True)
class Proxy:
    """An HTTP proxy.

    Attributes:
        where: Host and port.
        login: What it is told in base64; empty if it asks for nothing.
    """

    where: Address
    login: str = field(default="", repr=False)


def parse_proxy(text: str) -> Proxy:
    """Return the proxy that a URL names.

    Raises:
        ValueError: It names none. The text does not repeat it: it may hold a password.
    """
    try:
        parts = urlsplit(text if "://" in text else f"http://{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        raise ValueError(_WANTED) from None
    if parts.scheme != "http" or not host or parts.path not in ("", "/") or parts.query:
        raise ValueError(_WANTED)
    login = ""
    if parts.username is not None:
        plain = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
        login = base64.b64encode(plain.encode()).decode()
    return Proxy(Address(host, port or _PORT), login)


def dialler(named: str) -> address.Dial:
    """Return what opens connections to other machines through a proxy, where there is one.

    Args:
        named: The URL of a proxy; if it is empty, the environment may name one.

    Raises:
        TransportError: The proxy's URL makes no sense.
    """
    source = "connect_proxy"
    if not named:
        source = next(filter(os.environ.get, ENVIRONMENT), "")
        named = os.environ.get(source, "")
    if not named:
        return address.dial
    try:
        return partial(_dial, parse_proxy(named))
    except ValueError as error:
        raise TransportError(f"{source} is not the URL of an HTTP proxy: {error}") from None


async def _dial(proxy: Proxy, url: str, where: Address, timeout_s: float) -> trio.SocketStream:
    from urllib.request import proxy_bypass  # slow to load, and rarely needed

    is_here = where.host in ("localhost", "::1") or where.host.startswith("127.")
    if is_here or proxy_bypass(f"{where.host}:{where.port}"):
        return await address.dial(url, where, timeout_s)
    return await dial_by(proxy, url, where, timeout_s)


async def dial_by(proxy: Proxy, url: str, where: Address, timeout_s: float) -> trio.SocketStream:
    """Return a connection to ``where`` through a proxy, wherever that is.

    Raises:
        TransportError: There is none.
    """
    named = f"{url}: through the proxy {proxy.where}"
    stream = await address.dial(named, proxy.where, timeout_s)
    try:
        with trio.fail_after(timeout_s):
            await _open_tunnel(stream, proxy, where)
    except trio.TooSlowError:
        why = f"no tunnel within {timeout_s:g} s"
    except trio.BrokenResourceError:
        why = "it broke the connection"
    except _NoTunnel as error:
        why = str(error)
    except BaseException:
        await trio.aclose_forcefully(stream)
        raise
    else:
        return stream
    await trio.aclose_forcefully(stream)
    raise TransportError(f"{named}: {why}")


class _NoTunnel(Exception):
    """The text says why."""


async def _open_tunnel(stream: trio.SocketStream, proxy: Proxy, where: Address) -> None:
    import h11  # not before there is a proxy: most processes speak no HTTP

    connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=ANSWER_BYTES_MAX)
    headers = [("Host", str(where))]
    if proxy.login:
        headers.append(("Proxy-Authorization", f"Basic {proxy.login}"))
    try:
        request = h11.Request(method="CONNECT", target=str(where), headers=headers)
    except (h11.LocalProtocolError, UnicodeEncodeError):
        raise _NoTunnel("no host is called so; write xn--... for letters beyond ASCII") from None
    await stream.send_all(connection.send(request) or b"")
    while True:
        try:
            event = connection.next_event()
        except h11.RemoteProtocolError as error:
            raise _NoTunnel(f"its answer is no HTTP: {error}") from None
        if event is h11.NEED_DATA:
            came = await stream.receive_some(ANSWER_BYTES_MAX)
            if not came:
                raise _NoTunnel("it closed the connection")
            connection.receive_data(came)
        elif isinstance(event, h11.Response):
            break
    if event.status_code == 407:
        told = "refused" if proxy.login else "none is given"
        raise _NoTunnel(f"it wants a user and a password, and {told} (HTTP status 407)")
    if not 200 <= event.status_code < 300:
        reason = ascii(event.reason.decode("latin-1"))[1:-1]
        raise _NoTunnel(f"it refuses with HTTP status {event.status_code} {reason}".rstrip())
    if connection.trailing_data[0]:
        # Whoever dials speaks first: this came from the proxy itself.
        raise _NoTunnel("it sent more than an answer")
