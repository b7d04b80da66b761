"""TLS on a stream of trio's: the handshake from either side, and the encrypted stream.

Owns waiting. trio has such a stream too; it never sends what tells the other side why it was
refused.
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
    reason,
)

READ_BYTES = 64 * 1024
"""What is read at once."""

LOOK_INTERVAL_S = 1.0
"""How often it is looked whether a certificate was revoked."""

TELL_INTERVAL_S = 86_400.0
"""How often the log says that the end of our own certificate is near."""

_LATE = f"no TLS handshake within {HANDSHAKE_TIMEOUT_S:g} s"
_DOES_IT = "does it speak TLS?"


async def introduce(url: str, stream: trio.SocketStream, session: Session) -> None:
    """Have both sides prove who they are, on a connection that this side dialled, to a node.

    Raises:
        TransportError: The other side is none, or cannot prove it.
    """
    try:
        with trio.fail_after(HANDSHAKE_TIMEOUT_S):
            came = b""
            while not session.shake_hands(came):
                await stream.send_all(session.leaving.read())
                came = bytes(await stream.receive_some(READ_BYTES))
                if not came:
                    raise Unproven(f"it closed the connection amid the TLS handshake: {_DOES_IT}")
            await stream.send_all(session.leaving.read())
        session.refuse_stranger()
    except trio.TooSlowError:
        raise TransportError(f"{url}: {_LATE}: {_DOES_IT}") from None
    except trio.BrokenResourceError:
        why = "it broke the connection amid the TLS handshake"
        raise TransportError(f"{url}: {why}: {_DOES_IT}") from None
    except Unproven as error:
        with contextlib.suppress(trio.BrokenResourceError), trio.move_on_after(1):
            await stream.send_all(session.leaving.read())  # says why
        raise TransportError(f"{url}: {error}") from error


async def watch_certificates(credentials: Credentials, url: str) -> None:
    """End connections whose certificate is revoked, and tell in time when our own one ends.

    Runs as long as a node listens on ``url``.
    """
    from paxos.logging.setup import logger  # loaded by every node, and not by clients

    listening[url] = credentials
    if credentials.lets_in_plain:
        logger().warning(
            "NOT ONLY ENCRYPTED: this port lets in plain connections, too",
            url=url,
            advice="once all nodes have certificates, take `plain = true` out of [tls]",
        )
    tell_at = 0.0
    try:
        while True:
            credentials.end_revoked()
            text = warning(credentials.own, time.time())
            if text and trio.current_time() >= tell_at:
                tell_at = trio.current_time() + TELL_INTERVAL_S
                logger().warning("certificate ends soon", what=text)
            await trio.sleep(LOOK_INTERVAL_S)
    finally:
        del listening[url]


class TlsStream(trio.abc.Stream):
    """An encrypted stream; its handshake is over."""

    def __init__(self, stream: trio.abc.Stream, session: Session) -> None:
        self._stream = stream
        self._session = session
        self._heard = False
        """Something came: the other side did not refuse this one."""

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See trio."""
        try:
            sealed = self._session.seal(data)
        except ssl.SSLError as error:
            raise trio.BrokenResourceError(reason(error)) from error
        await self._stream.send_all(sealed)

    async def wait_send_all_might_not_block(self) -> None:
        """See trio."""
        await self._stream.wait_send_all_might_not_block()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """See trio.

        Raises:
            Unproven: The other side refused this one.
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
                    raise trio.BrokenResourceError(reason(error)) from error
                raise Unproven(reason(error)) from error
            if not came:
                return b""  # frames have their own lengths: nothing can be cut off unseen
            session.arrived.write(came)

    async def aclose(self) -> None:
        """See trio. What is sent on it says itself where it ends."""
        await self._stream.aclose()
