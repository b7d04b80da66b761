"""TLS for clients without a certificate, which verify the server as a browser does.

This is for reaching a reverse proxy that has a publicly trusted certificate. Nodes themselves
require the client to authenticate. These credentials do not identify the client.
"""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any

from paxos.net import handshake
from paxos.net.peer_identity import Identity, Role
from paxos.security.chain import validate

if TYPE_CHECKING:
    from paxos.security.credentials import RevocableChannel

NO_CERTIFICATE_MESSAGE = (
    "no certificate is configured, so only a proxy with a publicly trusted certificate can be"
    " reached; for a node, set PAXOS_TLS_CERT, or use a cluster.toml that sets a certificate in"
    " [tls]"
)


class AnonymousCredentials:
    """Presents no certificate, and verifies the host name against the system's trusted CAs."""

    takes_proxies = True
    """See ``Credentials``."""

    @cached_property
    def _context(self) -> ssl.SSLContext:
        return ssl.create_default_context()

    def context(self, *, listening: bool) -> ssl.SSLContext:
        """Return the TLS context for a new connection. These credentials never listen."""
        return self._context

    def identify(self, certificate: Mapping[str, Any]) -> Identity:
        """Return the server's identity, as a proxy. TLS has already verified the host name."""
        names = [str(name) for _, name in certificate.get("subjectAltName", ())]
        expires_at = ssl.cert_time_to_seconds(certificate["notAfter"])
        return validate(Identity(Role.PROXY, ", ".join(names), expires_at), certificate, {}, None)

    def shown_token(self, _frame: bytes) -> Mapping[str, Any]:
        """Return an empty mapping, because only listeners receive tokens."""
        return {}

    def impostor(self, frame: bytes, who: Identity) -> str:
        """Return why a connection's first frame does not match ``who``, or "" if it does."""
        return handshake.identity_mismatch(frame, who)

    def refusal(self, why: str) -> bytes:
        """Return the frame that refuses a connection with the reason ``why``."""
        return handshake.encode(handshake.Rejected(why))

    def watch(self, channel: RevocableChannel) -> None:
        """Do nothing, because these credentials have no revocation list."""
