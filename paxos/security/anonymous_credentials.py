"""Encrypted connections of clients that have no certificates: they judge as browsers do.

For proxies in front of nodes, which show a certificate of the web. Nodes themselves want one in
return. Owns nothing but this judgement; who the client is must be told in another way.
"""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any

from paxos.net import handshake
from paxos.net.peer_identity import Identity, Role

if TYPE_CHECKING:
    from paxos.security.credentials import Expelled

NO_CERTIFICATES = (
    "no certificates are named here, so that only a proxy can be reached that shows one of the web"
    " for this host; for a node use a cluster.toml whose [tls] names one"
)


class AnonymousCredentials:
    """Shows nothing, and takes what the system's authorities say of the host that was dialled."""

    takes_proxies = True
    """See ``Credentials``."""

    @cached_property
    def _context(self) -> ssl.SSLContext:
        return ssl.create_default_context()

    def context(self, *, listening: bool) -> ssl.SSLContext:
        """Return what a new connection is encrypted with; visitors dial, and never listen."""
        return self._context

    def identify(self, certificate: Mapping[str, Any]) -> Identity:
        """Return who is at the other end. Whether it is the right host was seen by then."""
        names = [str(name) for _, name in certificate.get("subjectAltName", ())]
        ends = ssl.cert_time_to_seconds(certificate["notAfter"])
        return Identity(Role.PROXY, ", ".join(names), ends)

    def shown_token(self, _frame: bytes) -> Mapping[str, Any]:
        """Nobody shows a visitor a token."""
        return {}

    def impostor(self, frame: bytes, who: Identity) -> str:
        """Return why the sender of a connection's first frame is not ``who``."""
        return handshake.impostor(frame, who)

    def refusal(self, why: str) -> bytes:
        """Return the frame that tells somebody why he is refused."""
        return handshake.encode(handshake.Rejected(why))

    def watch(self, channel: Expelled) -> None:
        """Nobody tells a visitor what was revoked."""
