"""Adapters for the transport port: they carry opaque frames and do not know what a ballot is.

``transport_for`` finds the one for a URL. Another scheme joins by ``register``: nothing here or
above needs to change for it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from paxos.transport import Transport, TransportError
from transports import address
from transports.memory import MemoryTransport
from transports.tcp import TcpTransport
from transports.unix import UnixTransport

if TYPE_CHECKING:
    from paxos.security.credentials import Credentials

__all__ = [
    "ENCRYPTED",
    "ENCRYPTED_AS",
    "dial_through",
    "dialler_for",
    "register",
    "schemes",
    "show",
    "shown",
    "shows",
    "transport_for",
]

ENCRYPTED_AS = {"tcp": "tls", "ws": "wss"}
"""What the scheme is called where connections are encrypted, and both sides show certificates."""

ENCRYPTED = tuple(ENCRYPTED_AS.values())

_makers: dict[str, Callable[[], Transport]] = {}
_shown: Callable[[], Credentials] | None = None
_proxy = ""


def register(make: Callable[[], Transport], *schemes: str) -> None:
    """Make ``transport_for`` answer URLs of these schemes with ``make()``."""
    for scheme in schemes:
        _makers[scheme] = make


def show(credentials: Callable[[], Credentials] | None) -> None:
    """Have this process show these on encrypted connections, where nobody says otherwise.

    For a process that is one node, or one client, and nothing else.
    """
    global _shown
    _shown = credentials


def shows() -> bool:
    """Return whether this process was told by ``show`` what to show."""
    return _shown is not None


def shown() -> Credentials | None:
    """Return what this process shows by ``show``; None if that is nothing."""
    return None if _shown is None else _shown()


def dial_through(proxy: str) -> None:
    """Have this process dial through an HTTP proxy, where nobody says otherwise; empty for none."""
    global _proxy
    _proxy = proxy


def schemes() -> tuple[str, ...]:
    """Return every scheme that ``transport_for`` knows: sorted, and encrypted ones behind."""
    return tuple(dict.fromkeys([*sorted({*_makers, *ENCRYPTED_AS}), *ENCRYPTED]))


def transport_for(
    url: str,
    origins: Iterable[str] = (),
    credentials: Callable[[], Credentials] | None = None,
    *,
    forwarders: Iterable[str] = (),
    proxy: str = "",
    dial: address.Dial | None = None,
) -> Transport:
    """Return a transport for ``url``.

    Args:
        url: Where to listen or connect.
        origins: Whose pages may connect where it listens, if it is one that browsers speak.
        credentials: Gives what an encrypted one shows and how it judges; asked only for such.
            If None, what ``show`` was told.
        forwarders: Addresses of proxies whose ``X-Forwarded-For`` counts where it listens.
        proxy: URL of an HTTP proxy to dial through; if empty, what ``dial_through`` was told.
        dial: Opens its connections, whatever is said of proxies.

    Raises:
        TransportError: No transport has its scheme; the text lists those there are. Or it is an
            encrypted one, and there are no credentials. Or the proxy's URL makes no sense.
    """
    try:
        scheme = urlsplit(url).scheme
    except ValueError as error:
        raise TransportError(f"{url!r} is not a url: {error}") from error
    make = _makers.get(scheme)
    if make is not None:
        return make()
    if scheme not in (*ENCRYPTED_AS, *ENCRYPTED):
        known = ", ".join(f"{name}://" for name in schemes())
        raise TransportError(
            f"{url!r}: no transport for {scheme!r}; a url starts with one of {known}"
        )
    # What follows is loaded when it is asked for: most processes speak TCP only.
    dial = dial or dialler_for(scheme, proxy)
    if scheme == "tcp":
        return TcpTransport(dial=dial)
    credentials = credentials or _shown
    if scheme == "tls":
        if credentials is None:
            raise TransportError(
                f"{url}: both sides of tls:// show certificates, and none is named here: use a"
                " cluster.toml whose [tls] names one"
            )
        from transports.tls.transport import TlsTransport

        return TlsTransport(credentials(), dial=dial)
    from paxos.security.anonymous_credentials import AnonymousCredentials
    from transports.forwarded_for import Forwarders
    from transports.websocket import WebSocketTransport

    shown = None
    if scheme == "wss":
        shown = AnonymousCredentials() if credentials is None else credentials()
    return WebSocketTransport(
        origins=origins, credentials=shown, forwarders=Forwarders(forwarders), dial=dial
    )


def dialler_for(scheme: str, proxy: str = "") -> address.Dial:
    """Return what opens connections for URLs of ``scheme``: through a proxy, where there is one.

    Args:
        scheme: One that runs over IP.
        proxy: As of ``transport_for``.

    Raises:
        TransportError: The proxy's URL makes no sense.
    """
    if not (proxy or _proxy or scheme in ENCRYPTED):
        return address.dial
    from transports.http_proxy import dialler  # most processes dial directly

    return dialler(proxy or _proxy)


register(MemoryTransport, *MemoryTransport.schemes)
register(UnixTransport, *UnixTransport.schemes)
