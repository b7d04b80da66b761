"""TLS over a trio stream: the client handshake, certificate monitoring and the encrypted stream.

``trio.SSLStream`` is not used, because after a failed handshake it does not send the peer the TLS
alert that gives the reason.
"""

from __future__ import annotations

import contextlib
import ssl
import time

import trio

from paxos.security.credentials import Credentials, listening, warning
from paxos.transport import TransportError, Unproven
from transports.tls.session import (
    HANDSHAKE_TIMEOUT_S,
    Session,
)

READ_BYTES = 64 * 1024
"""The size of one socket read."""

LOOK_INTERVAL_S = 1.0
"""Interval between checks of the peers' certificates."""

TELL_INTERVAL_S = 86_400.0
"""Interval between warnings that the local certificate expires soon."""

_LATE = f"no TLS handshake within {HANDSHAKE_TIMEOUT_S:g} s"
_HINT = "check that the server uses TLS"


async def client_handshake(url: str, stream: trio.SocketStream, session: Session) -> None:
    """Run the client side of the TLS handshake, and verify that the server is a node.

    Raises:
        TransportError: The handshake failed, or the server is not a node or an allowed proxy.
    """
    try:
        with trio.fail_after(HANDSHAKE_TIMEOUT_S):
            came = b""
            while not session.shake_hands(came):
                await stream.send_all(session.leaving.read())
                came = bytes(await stream.receive_some(READ_BYTES))
                if not came:
                    raise Unproven(f"connection closed during the TLS handshake: {_HINT}")
            await stream.send_all(session.leaving.read())
        session.verify_server()
    except trio.TooSlowError:
        raise TransportError(f"{url}: {_LATE}: {_HINT}") from None
    except trio.BrokenResourceError:
        why = "connection reset during the TLS handshake"
        raise TransportError(f"{url}: {why}: {_HINT}") from None
    except Unproven as error:
        with contextlib.suppress(trio.BrokenResourceError), trio.move_on_after(1):
            await stream.send_all(session.leaving.read())  # the TLS alert
        raise TransportError(f"{url}: {error}") from error


async def watch_certificates(credentials: Credentials, url: str) -> None:
    """Run ``monitor_certificates`` for as long as a node listens on ``url``."""
    from paxos.logging.setup import logger  # lazy, for faster client startup

    listening[url] = credentials
    if credentials.lets_in_plain:
        logger().warning(
            "NOT ONLY ENCRYPTED: this port lets in plain connections, too",
            url=url,
            advice="once all nodes have certificates, remove `plain = true` from [tls]",
        )
    try:
        await monitor_certificates(credentials)
    finally:
        del listening[url]


async def monitor_certificates(credentials: Credentials) -> None:
    """Close connections with invalid certificates, and warn before the local one expires."""
    from paxos.logging.setup import logger  # lazy, for faster client startup

    tell_at = 0.0
    while True:
        credentials.end_revoked()
        text = warning(credentials.own, time.time())
        if text and trio.current_time() >= tell_at:
            tell_at = trio.current_time() + TELL_INTERVAL_S
            logger().warning("certificate ends soon", what=text)
        await trio.sleep(LOOK_INTERVAL_S)


class TlsStream(trio.abc.Stream):
    """An encrypted stream whose TLS handshake is complete."""

    def __init__(self, stream: trio.abc.Stream, session: Session) -> None:
        self._stream = stream
        self._session = session
        self._heard = False
        """Whether data was received, which shows that the peer accepted the local certificate."""

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See ``trio.abc.SendStream``."""
        try:
            sealed = self._session.seal(data)
        except ssl.SSLError as error:
            raise trio.BrokenResourceError(self._session.reason(error)) from error
        await self._stream.send_all(sealed)

    async def wait_send_all_might_not_block(self) -> None:
        """See ``trio.abc.SendStream``."""
        await self._stream.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """See ``trio.abc.ReceiveStream``.

        Raises:
            Unproven: The peer refused the handshake.
        """
        session = self._session
        while True:
            try:
                data = session.tls.read(max_bytes or READ_BYTES)
                self._heard = True
                return data
            except ssl.SSLWantReadError:
                came = await self._stream.receive_some(READ_BYTES)
            except ssl.SSLError as error:
                if self._heard:
                    raise trio.BrokenResourceError(self._session.reason(error)) from error
                raise Unproven(self._session.reason(error)) from error
            if not came:
                return b""  # frames are length-prefixed, so truncation is detected anyway
            session.arrived.write(came)

    async def aclose(self) -> None:
        """Close the stream without ``close_notify``. The protocol above marks its own end."""
        await self._stream.aclose()
