"""A sans-I/O TLS session, with readable messages for handshake errors.

The transport writes received bytes to ``incoming`` and sends the bytes from ``outgoing``. TLS 1.3
has no renegotiation. The response to a key update is queued in ``outgoing`` like any other output.
"""

from __future__ import annotations

import contextlib
import ssl
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from paxos.net.peer_identity import Role
from paxos.security import credentials as credentials_module
from paxos.security import server_proof
from paxos.security.chain import peer_certificate
from paxos.security.credentials import Credentials
from paxos.security.impersonation import with_caller
from paxos.security.token_credentials import PROVEN_NODE, TokenCredentials, TokenOnlyCredentials
from paxos.transport import AuthenticationFailed, Channel, ChannelClosed
from transports.rejection_log import log_rejection

if TYPE_CHECKING:
    from paxos.net.peer_identity import Identity
    from paxos.security.anonymous_credentials import AnonymousCredentials
    from paxos.security.credentials import RevocableChannel

HANDSHAKE_TIMEOUT_S = 3.0
"""A connection whose TLS handshake takes longer than this is closed."""

TLS_HANDSHAKE_BYTE = b"\x16"
"""The first byte of a TLS connection. No other supported protocol starts with it."""

NOT_TLS_ERROR = "plaintext connection to a TLS-only port"
TLS_REQUIRED_ERROR = (
    "this port requires TLS: set PAXOS_SECRET to the cluster's secret, or use a token or a"
    " certificate"
)

_NO_PROOF_ERROR = (
    "rejected the server: a token without a CA works only with a node of release 2.0.0 or later,"
    " and not through a proxy that terminates TLS. Set PAXOS_TLS_CA, or unset PAXOS_TOKEN if"
    " the server needs none"
)
_CERTIFICATE_REQUIRED = "TLSV13_ALERT_CERTIFICATE_REQUIRED"
_NO_TLS_1_3_ERROR = "peer does not support TLS 1.3"
_SSL_ERROR_MESSAGES = {
    # Errors detected locally.
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "peer presented no certificate",
    "WRONG_VERSION_NUMBER": "peer does not use TLS; check if its URL should be tcp:// or ws://",
    "HTTP_REQUEST": "peer does not use TLS: it sent plain HTTP, as ws:// does",
    "UNSUPPORTED_PROTOCOL": _NO_TLS_1_3_ERROR,
    # Alerts sent by the peer.
    _CERTIFICATE_REQUIRED: "peer requires a certificate, but none was presented",
    "TLSV1_ALERT_UNKNOWN_CA": "peer rejected our certificate: it is signed by a CA that the peer"
    " does not trust; check that both sides have the same PAXOS_SECRET or CA",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "peer rejected our certificate: it has expired",
    "SSLV3_ALERT_CERTIFICATE_REVOKED": "peer rejected our certificate: it was revoked",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "peer rejected our certificate: its key usage"
    " does not allow this purpose",
    "TLSV1_ALERT_PROTOCOL_VERSION": _NO_TLS_1_3_ERROR,
}
_VERIFY_ERROR_MESSAGES = {
    9: "peer certificate is not valid yet; check the clocks of both machines",
    10: "peer certificate has expired",
    26: "peer certificate has a key usage that does not allow this purpose",
    62: "peer certificate does not match the host name",
    64: "peer certificate does not match the IP address",
}
_UNTRUSTED_CA_ERROR = (
    "peer certificate is signed by an untrusted CA; check that both sides have the same"
    " PAXOS_SECRET or CA"
)
_UNTRUSTED_CA_CODES = frozenset({2, 18, 19, 20, 21, 24})


class Session:
    """One side of a TLS connection.

    Args:
        credentials: The local certificate and the rules for verifying the peer.
        server_side: Whether this is the server side.
        host: The server name to request (SNI), since a proxy may serve several names.
    """

    def __init__(
        self,
        credentials: Credentials | AnonymousCredentials,
        *,
        server_side: bool,
        host: str | None = None,
    ) -> None:
        self._credentials = credentials
        self.incoming = ssl.MemoryBIO()
        """Received ciphertext that is not yet decrypted."""
        self.outgoing = ssl.MemoryBIO()
        """Ciphertext to send."""
        self._first_frame_checked = False
        self._validated_at = time.monotonic()
        self._certificate: Mapping[str, Any] = {}
        context = credentials.context(listening=server_side)
        # Taken with the context, because a renewal may replace the certificate at any time.
        self._prove = (
            credentials.prover() if server_side and isinstance(credentials, Credentials) else None
        )
        self.tls = context.wrap_bio(
            self.incoming,
            self.outgoing,
            server_side=server_side,
            server_hostname=_server_name(host),
        )

    def handshake(self, data: bytes) -> bool:
        """Feed received handshake bytes, and return whether the handshake is complete.

        Raises:
            AuthenticationFailed: The handshake failed. ``outgoing`` contains the alert for the
                peer.
        """
        self.incoming.write(data)
        try:
            self.tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise AuthenticationFailed(self.describe_error(error)) from error
        # Save the certificate, because it is unavailable after a later TLS error.
        self._certificate = peer_certificate(self.tls)
        return True

    @property
    def is_challenged(self) -> bool:
        """Whether the client has asked for the exchange in ``paxos.security.server_proof``."""
        return self.tls.selected_alpn_protocol() == server_proof.ALPN_PROTOCOL

    def answer_challenge(self, challenge: bytes) -> tuple[bytes, str]:
        """On the listening side, return the response, and why the client is refused or ""."""
        assert self._prove is not None
        return self._prove(challenge)

    def challenge(self) -> bytes:
        """On the dialing side, return the challenge, or nothing if a CA has verified the server.

        Raises:
            AuthenticationFailed: The server cannot answer one.
        """
        if not isinstance(self._credentials, TokenOnlyCredentials):
            return b""
        if not self.is_challenged:
            raise AuthenticationFailed(_NO_PROOF_ERROR)
        return server_proof.new_challenge(self._credentials.token_hash)

    def check_proof(self, challenge: bytes, response: bytes) -> None:
        """Trust the server as a node if it has answered ``challenge`` correctly.

        Raises:
            AuthenticationFailed: It has not.
        """
        assert isinstance(self._credentials, TokenOnlyCredentials)
        certificate = self.tls.getpeercert(binary_form=True) or b""
        token_hash = self._credentials.token_hash
        if error := server_proof.response_error(response, token_hash, challenge, certificate):
            raise AuthenticationFailed(error)
        self._certificate = PROVEN_NODE

    def describe_error(self, error: ssl.SSLError) -> str:
        """Return a readable explanation of a TLS error on this connection."""
        # A node requires certificates again once the cluster's last token has been revoked.
        if error.reason == _CERTIFICATE_REQUIRED and isinstance(
            self._credentials, TokenCredentials
        ):
            return "invalid token: it was revoked or never issued; the cluster has no tokens"
        return describe_error(error)

    def watch(self, channel: RevocableChannel) -> None:
        """Arrange for ``channel`` to be closed if the peer's credentials become invalid."""
        self._credentials.watch(channel)

    @property
    def awaits_first_frame(self) -> bool:
        """Whether this is an inbound connection that ``authenticate`` has yet to accept or refuse.

        A revocation must leave it open. Its client may be about to send a valid token, and only
        ``authenticate`` sends the reason for a rejection. No frame is delivered before that.
        """
        return self.tls.server_side and not self._first_frame_checked

    def authenticate(self, channel: Channel, frames: list[bytes]) -> list[bytes]:
        """Check a connection's first frame against the peer's identity, and return the frames.

        A leading token frame authenticates the peer, and a gateway's leading frame may name its
        caller. Neither is returned.

        Raises:
            AuthenticationFailed: The check failed. The peer was sent the reason, and the channel is
                closed.
            ChannelClosed: The peer's credentials have become invalid since the first frame.
        """
        if not frames:
            return frames
        if self._first_frame_checked:
            if time.monotonic() >= self._validated_at + credentials_module.RELOAD_INTERVAL_S:
                self._revalidate(channel)
            return frames
        if not self._certificate:
            self._certificate = self._credentials.shown_token(frames[0])
            if self._certificate:
                return self.authenticate(channel, frames[1:])
        elif caller_certificate := with_caller(self._certificate, frames[0]):
            self._certificate = caller_certificate
            return self.authenticate(channel, frames[1:])
        self._first_frame_checked = True
        problem = self._credentials.impostor(frames[0], self.who)
        if not problem:
            return frames
        with contextlib.suppress(ChannelClosed):
            channel.send_nowait([self._credentials.refusal(problem)])
        channel.close()
        log_rejection(channel.remote, problem)
        raise AuthenticationFailed(f"{channel.remote}: {problem}")

    def _revalidate(self, channel: Channel) -> None:
        """Validate the peer again. Unlike listeners, clients have no task that does this."""
        self._validated_at = time.monotonic()
        identity = self.who
        if identity.fault:
            channel.close()
            # Not ``AuthenticationFailed``: the peer may reconnect with a renewed certificate.
            raise ChannelClosed(f"{channel.remote}: {identity}: {identity.fault}")

    @property
    def who(self) -> Identity:
        """The peer's identity. Its ``fault`` is set if its credentials are not valid now."""
        return self._credentials.identify(self._certificate)

    def verify_server(self) -> None:
        """Verify, on the dialing side, that the server is a node.

        Clients also accept a proxy. Nodes do not, because a proxy could impersonate any node.

        Raises:
            AuthenticationFailed: The server has another identity, or its certificate is not
                accepted.
        """
        identity = self.who
        if identity.fault:
            raise AuthenticationFailed(f"rejected the server {identity}: {identity.fault}")
        is_proxy = identity.role is Role.PROXY and self._credentials.takes_proxies
        if identity.role is not Role.NODE and not is_proxy:
            raise AuthenticationFailed(f"the server authenticated as {identity}, not as a node")

    def encrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        """Encrypt ``data``, and return it preceded by any pending output."""
        if not data:
            return b""
        written = self.tls.write(data)  # at most one record
        if written == len(data):
            return self.outgoing.read()
        parts = [self.outgoing.read()]
        rest = memoryview(data)[written:]
        while rest:
            # Drain after each record, because the memory BIO never shrinks.
            rest = rest[self.tls.write(rest) :]
            parts.append(self.outgoing.read())
        return b"".join(parts)

    def close_notify(self) -> bytes:
        """Return the ``close_notify`` alert, which shows the peer that nothing was truncated."""
        try:
            self.tls.unwrap()
        except ssl.SSLError:
            pass  # the peer has not sent its close_notify, or the session never opened
        return self.outgoing.read()


def _server_name(host: str | None) -> str | None:
    """Return a host name as SNI requires it. The ``ssl`` module omits SNI for an IP address."""
    return host.removesuffix(".") if host else None


def describe_error(error: ssl.SSLError) -> str:
    """Return a readable explanation of a TLS error."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code in _UNTRUSTED_CA_CODES:
            return _UNTRUSTED_CA_ERROR
        return _VERIFY_ERROR_MESSAGES.get(
            error.verify_code, f"invalid peer certificate: {error.verify_message}"
        )
    code = error.reason or type(error).__name__
    return _SSL_ERROR_MESSAGES.get(code, f"TLS error: {code.lower().replace('_', ' ')}")
