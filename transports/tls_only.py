"""Downgrade protection: ``tcp://`` is used as ``tls://``, and ``ws://`` as ``wss://``.

A process that requires TLS can still get plaintext URLs: from options, from redirects, and from the
member list of a cluster that enabled TLS after bootstrap. All these URLs are upgraded here, at the
point where a URL is used to connect or listen.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any

from paxos.transport import Channel, Transport
from transports import ENCRYPTED, ENCRYPTED_AS

if TYPE_CHECKING:
    import trio

    from paxos.net.poller import Poller


def encrypted(url: str) -> str:
    """Return the TLS URL for a ``tcp://`` or ``ws://`` URL. Other URLs are returned unchanged."""
    scheme, separator, rest = url.partition("://")
    return f"{ENCRYPTED_AS.get(_normalized(scheme), scheme)}{separator}{rest}"


def is_encrypted(url: str) -> bool:
    """Whether the scheme of ``url`` is one that uses TLS."""
    return _normalized(url.partition("://")[0]) in ENCRYPTED


def tls_only(transport_for: Callable[..., Transport]) -> Callable[..., Transport]:
    """Wrap ``transport_for`` so that its transports dial and listen with TLS."""

    def find(url: str, **options: Any) -> Transport:
        transport = transport_for(encrypted(url), **options)
        return transport if encrypted(url) == url else _Upgrading(transport)

    return find


def _normalized(scheme: str) -> str:
    """Normalize a scheme as ``urlsplit`` does: drop spaces and control characters, lowercase it."""
    return "".join(each for each in scheme if each > " ").lower()


class _Upgrading:
    """A TLS transport that accepts plaintext URLs."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self.schemes = transport.schemes

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        return await self._transport.connect(encrypted(url), doorbell, nursery)

    def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AbstractAsyncContextManager[str]:
        return self._transport.listen(encrypted(url), doorbell, accept)
