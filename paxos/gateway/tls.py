"""The gateway's TLS: its own certificate, and the handshake with each etcd client.

Certificates are validated and reloaded by ``paxos.security``, exactly as on a node.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
from collections.abc import Sequence
from dataclasses import replace
from typing import NoReturn

import trio

import transports
from paxos.cluster import ClusterFile
from paxos.cluster.secret_use import with_secret
from paxos.connect import with_tls_options
from paxos.net.peer_identity import Identity, Role
from paxos.security.credentials import Credentials
from paxos.security.errors import CredentialsInvalid
from paxos.security.settings import CredentialFiles
from paxos.transport import AuthenticationFailed
from transports.address import remote_address
from transports.rejection_log import log_rejection
from transports.tls.session import NOT_TLS_ERROR, TLS_HANDSHAKE_BYTE, Session
from transports.tls.stream import READ_BUFFER_BYTES, TlsStream
from transports.tls_only import is_encrypted

_ISSUE_CERT_HINT = (
    "run `paxos cert issue gateway NAME DIR --host HOST`, and set PAXOS_TLS_CERT to the bundle"
    " (with a cluster file, use DIR/cluster.toml)"
)

_NOT_TLS_TEXT = b"this gateway requires TLS: connect with https://\n"
_NOT_TLS_RESPONSE = (
    b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%b"
    % (len(_NOT_TLS_TEXT), _NOT_TLS_TEXT)
)

_DRAIN_TIMEOUT_S = 1.0
"""How long a refused client has to read the reason before its connection is closed."""


def load_gateway_tls(target: ClusterFile | Sequence[str]) -> GatewayTls | None:
    """Load the gateway's certificate, or return None if it serves plaintext.

    That is so without TLS, and with only the secret. The gateway then serves every caller with its
    own permissions, so like an edge, it listens only on loopback.

    A cluster that still accepts plaintext (``plain = true``) counts as secure. Otherwise, callers
    could get the permissions of the certificate in its cluster file.

    Raises:
        CredentialsInvalid: The target uses certificates, and none of a gateway is configured.
    """
    file = with_secret(target) if isinstance(target, ClusterFile) else with_tls_options(target, {})
    if file is not None and file.tls is not None and file.tls.secret:
        file = with_tls_options(file, {}) or file  # PAXOS_TLS_CERT takes precedence
    if file is not None and file.tls is not None:
        return (
            None if file.tls.secret else GatewayTls(file.tls.files(file.path, file.cluster, None))
        )
    urls = target.urls.values() if isinstance(target, ClusterFile) else target
    if not any(map(is_encrypted, urls)):
        return None
    credentials = transports.default_credentials()
    if credentials is None:
        raise CredentialsInvalid(
            f"the cluster uses TLS, so the gateway needs a certificate: {_ISSUE_CERT_HINT}"
        )
    return GatewayTls(credentials.files)


class GatewayTls(Credentials):
    """The certificate that a gateway presents to both its callers and the nodes.

    Raises:
        CredentialsInvalid: The files are invalid, or the certificate is not a gateway's.
    """

    def __init__(self, files: CredentialFiles) -> None:
        # Check the role first, because its absence explains a missing serverAuth key usage.
        identity = Credentials(files).own
        if identity.fault:
            raise CredentialsInvalid(
                f"{files.certificate}: {identity}: {identity.fault}; {_ISSUE_CERT_HINT}"
            )
        if identity.role is not Role.GATEWAY:
            raise CredentialsInvalid(
                f"{files.certificate}: this is the certificate of {identity}, but a gateway"
                " needs its"
                f" own: {_ISSUE_CERT_HINT}"
            )
        super().__init__(replace(files, listens=True))

    def context(self, *, listening: bool) -> ssl.SSLContext:
        """Return the TLS context for a new connection."""
        context = super().context(listening=listening)
        if listening:
            context.verify_mode = ssl.CERT_OPTIONAL  # a token arrives later, with each call
            context.set_alpn_protocols(["h2", "http/1.1"])
        return context

    async def accept(self, stream: trio.SocketStream) -> tuple[trio.abc.Stream, Identity | None]:
        """Run the server side of the handshake. The caller must limit its duration.

        Returns:
            The decrypted stream, and the identity in the client's certificate, if it sent one. An
            identity with a ``fault`` is returned too, so that its calls can fail with the reason.

        Raises:
            trio.BrokenResourceError: The handshake failed.
        """
        remote = remote_address(stream.socket)
        data = bytes(await stream.receive_some(READ_BUFFER_BYTES))
        if data and not data.startswith(TLS_HANDSHAKE_BYTE):
            await _reject_connection(stream, remote, NOT_TLS_ERROR, _NOT_TLS_RESPONSE)
        session = Session(self, server_side=True)
        while data:
            try:
                is_complete = session.handshake(data)
            except AuthenticationFailed as error:
                await _reject_connection(stream, remote, str(error), session.outgoing.read())
            await stream.send_all(session.outgoing.read())
            if is_complete:
                break
            data = bytes(await stream.receive_some(READ_BUFFER_BYTES))
        else:
            raise trio.BrokenResourceError("the client disconnected during the TLS handshake")
        tls_stream = _CallerStream(stream, session)
        if not session.tls.getpeercert():
            return tls_stream, None
        identity = session.who
        if identity.fault:
            log_rejection(remote, f"{identity}: {identity.fault}")
        else:
            self.track(tls_stream)
        return tls_stream, identity


class _CallerStream(TlsStream):
    """A connection that ``Credentials.end_revoked`` closes when its certificate becomes invalid."""

    def __init__(self, stream: trio.SocketStream, session: Session) -> None:
        super().__init__(stream, session)
        self._socket = stream.socket
        # A server has its peer's verdict once the handshake is complete.
        self._has_received_data = True
        self._close_reason = ""

    @property
    def who(self) -> Identity:
        return self._session.who

    @property
    def closed(self) -> bool:
        return bool(self._close_reason) or self._socket.fileno() == -1

    def revoke(self, reason: str) -> None:
        log_rejection(remote_address(self._socket), reason)
        self._close_reason = reason
        with contextlib.suppress(OSError):  # the client has already disconnected
            self._socket.shutdown(socket.SHUT_RDWR)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        data = await super().receive_some(max_bytes)
        if self._close_reason:  # requests that were already received must not run either
            raise trio.BrokenResourceError(self._close_reason)
        return data


async def _reject_connection(
    stream: trio.SocketStream, remote: str, reason: str, response: bytes
) -> NoReturn:
    """Send the reason and drain the input, because closing at once could discard the reason."""
    log_rejection(remote, reason)
    with contextlib.suppress(trio.BrokenResourceError), trio.move_on_after(_DRAIN_TIMEOUT_S):
        await stream.send_all(response)
        await stream.send_eof()
        while await stream.receive_some(READ_BUFFER_BYTES):
            pass
    raise trio.BrokenResourceError(reason)
