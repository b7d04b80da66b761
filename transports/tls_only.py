"""Downgrade protection: ``tcp://`` is used as ``tls://``, and ``ws://`` as ``wss://``.

A process that requires TLS can still get plaintext URLs: from options, from redirects, and from the
member list of a cluster that enabled TLS after bootstrap. All these URLs are upgraded here, at the
point where a URL is used to connect or listen.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any

from paxos.transport import Channel, TlsUnsupported, Transport
from transports import ENCRYPTED, ENCRYPTED_AS

if TYPE_CHECKING:
    import trio

    from paxos.net.poller import Poller


def to_tls_url(url: str) -> str:
    """Return the TLS URL for a ``tcp://`` or ``ws://`` URL. Other URLs are returned unchanged."""
    scheme, separator, rest = url.partition("://")
    return f"{ENCRYPTED_AS.get(_normalize_scheme(scheme), scheme)}{separator}{rest}"


def is_encrypted(url: str) -> bool:
    """Whether the scheme of ``url`` is one that uses TLS."""
    return _normalize_scheme(url.partition("://")[0]) in ENCRYPTED


def enforce_tls(transport_for: Callable[..., Transport]) -> Callable[..., Transport]:
    """Wrap ``transport_for`` so that its transports dial and listen with TLS."""

    def create_tls_transport(url: str, **options: Any) -> Transport:
        transport = transport_for(to_tls_url(url), **options)
        return transport if to_tls_url(url) == url else _UpgradingTransport(transport)

    return create_tls_transport


def prefer_tls(transport_for: Callable[..., Transport]) -> Callable[..., Transport]:
    """Like ``enforce_tls``, but dial a ``tcp://`` or ``ws://`` server without TLS if it has none.

    Only nodes that migrate to a secret do so, because they accept plaintext from anybody anyway.
    """

    def create_transport(url: str, **options: Any) -> Transport:
        secure = enforce_tls(transport_for)(url, **options)
        if to_tls_url(url) == url:
            return secure
        return _FallbackTransport(secure, transport_for(url, **options))

    return create_transport


def _normalize_scheme(scheme: str) -> str:
    """Normalize a scheme as ``urlsplit`` does: drop spaces and control characters, lowercase it."""
    return "".join(each for each in scheme if each > " ").lower()


class _UpgradingTransport:
    """A TLS transport that accepts plaintext URLs."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self.schemes = transport.schemes

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        return await self._transport.connect(to_tls_url(url), doorbell, nursery)

    def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AbstractAsyncContextManager[str]:
        return self._transport.listen(to_tls_url(url), doorbell, accept)


class _FallbackTransport:
    """Listens with ``secure``, and dials with ``plain`` if the server does not speak TLS."""

    def __init__(self, secure: Transport, plain: Transport) -> None:
        self._secure, self._plain = secure, plain
        self.schemes = secure.schemes

    async def connect(self, url: str, doorbell: Poller, nursery: trio.Nursery) -> Channel:
        try:
            return await self._secure.connect(url, doorbell, nursery)
        except TlsUnsupported:
            return await self._plain.connect(url, doorbell, nursery)

    def listen(
        self, url: str, doorbell: Poller, accept: Callable[[Channel], None]
    ) -> AbstractAsyncContextManager[str]:
        return self._secure.listen(url, doorbell, accept)
