"""TLS without a socket: bytes that came go in, bytes to send come out.

Owns the handshake, its failures in words, and the end of a session. What moves the bytes is the
transport's. TLS 1.3 knows no renegotiation. What it may send after the handshake, a change of keys,
is answered by whoever takes out what is to be sent after each read.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from paxos.net.peer_identity import Role
from paxos.transport import Channel, ChannelClosed, Unproven
from transports.rejection_log import note_refusal

if TYPE_CHECKING:
    from paxos.net.peer_identity import Identity
    from paxos.security.anonymous_credentials import AnonymousCredentials
    from paxos.security.credentials import Credentials, Expelled

HANDSHAKE_TIMEOUT_S = 3.0
"""A connection whose handshake takes longer is closed."""

FIRST_BYTE = b"\x16"
"""What every TLS connection begins with, and no other that comes here."""

NOT_TLS = "it speaks no TLS, and this port speaks nothing else"
WANTS_TLS = "this port speaks TLS only: dial it by tls:// or wss://, with a certificate"

_NEWER = "runs no TLS 1.3"
_REASONS = {
    # What this side finds.
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "it shows no certificate",
    "WRONG_VERSION_NUMBER": "it speaks no TLS: is its url tcp:// or ws://?",
    "HTTP_REQUEST": "it speaks no TLS: is its url ws://?",
    "UNSUPPORTED_PROTOCOL": f"it {_NEWER}",
    # What the other side says it found.
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": "it wants a certificate, and was shown none",
    "TLSV1_ALERT_UNKNOWN_CA": "it refuses the certificate shown here: it is of an authority whose"
    " word does not count there",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "it refuses the certificate shown here: it has ended",
    "SSLV3_ALERT_CERTIFICATE_REVOKED": "it refuses the certificate shown here: it was revoked",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "it refuses the certificate shown here: it was not"
    " made for this use",
    "TLSV1_ALERT_PROTOCOL_VERSION": f"it {_NEWER}",
}
_VERIFY_CODES = {
    9: "its certificate does not count yet: is a clock wrong?",
    10: "its certificate has ended",
    26: "its certificate was not made for this use",
    62: "its certificate is for another host",
    64: "its certificate is for another address",
}
_FOREIGN = "its certificate is of an authority whose word does not count here"
_FOREIGN_CODES = frozenset({2, 18, 19, 20, 21, 24})


class Session:
    """One side of one encrypted connection.

    Args:
        credentials: What it shows, and how it judges what it is shown.
        listening: Whether the other side dialled.
        host: Whom this side asks for: a proxy may have a certificate for each of several names.
    """

    def __init__(
        self,
        credentials: Credentials | AnonymousCredentials,
        *,
        listening: bool,
        host: str | None = None,
    ) -> None:
        self._credentials = credentials
        self.arrived = ssl.MemoryBIO()
        """What came and was not read yet."""
        self.leaving = ssl.MemoryBIO()
        """What is to be sent."""
        self._is_believed = False
        self._certificate: Mapping[str, Any] = {}
        context = credentials.context(listening=listening)
        self.tls = context.wrap_bio(
            self.arrived, self.leaving, server_side=listening, server_hostname=host
        )

    def shake_hands(self, came: bytes) -> bool:
        """Take the next bytes of a handshake; return whether it is over.

        Raises:
            Unproven: It failed. What is to be sent tells the other side why.
        """
        self.arrived.write(came)
        try:
            self.tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise Unproven(reason(error)) from error
        # Kept, because a session that fails later forgets it.
        self._certificate = self.tls.getpeercert() or {}
        return True

    def watch(self, channel: Expelled) -> None:
        """Have ``channel`` ended once the other side's certificate is revoked."""
        self._credentials.watch(channel)

    def believe(self, channel: Channel, frames: list[bytes]) -> list[bytes]:
        """Return frames that came if what the very first says of its sender is true.

        Raises:
            Unproven: It is not what the certificate says. The other side is told, and it is over.
        """
        if self._is_believed or not frames:
            return frames
        if not self._certificate:
            self._certificate = self._credentials.shown_token(frames[0])
            if self._certificate:
                return self.believe(channel, frames[1:])
        self._is_believed = True
        why = self._credentials.impostor(frames[0], self.who)
        if not why:
            return frames
        with contextlib.suppress(ChannelClosed):
            channel.send_nowait([self._credentials.refusal(why)])
        channel.close()
        note_refusal(channel.remote, why)
        raise Unproven(f"{channel.remote}: {why}")

    @property
    def who(self) -> Identity:
        """Whom the other side's certificate speaks for, as things stand now."""
        return self._credentials.identify(self._certificate)

    def refuse_stranger(self) -> None:
        """Refuse to talk to anybody but a node: for the side that dialled.

        Clients take a proxy in front of one, too. Nodes do not: it would speak for any of them.

        Raises:
            Unproven: It is something else.
        """
        who = self.who
        if who.fault:
            raise Unproven(f"{who} listens there: {who.fault}")
        is_proxy = who.role is Role.PROXY and self._credentials.takes_proxies
        if who.role is not Role.NODE and not is_proxy:
            raise Unproven(f"{who} listens there, and only a node may")

    def seal(self, data: bytes | bytearray | memoryview) -> bytes:
        """Return ``data`` encrypted, with all that is to be sent before it."""
        parts = []
        rest = memoryview(data)
        while rest:
            # One record at a time, taken out at once: the buffer between never shrinks.
            rest = rest[self.tls.write(rest) :]
            parts.append(self.leaving.read())
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def farewell(self) -> bytes:
        """Return what tells the other side that nothing follows, and so no part is cut off."""
        try:
            self.tls.unwrap()
        except ssl.SSLError:
            pass  # it waits for the other side to say the same, or never was open
        return self.leaving.read()


def reason(error: ssl.SSLError) -> str:
    """Return what went wrong, for a person."""
    if isinstance(error, ssl.SSLCertVerificationError):
        if error.verify_code in _FOREIGN_CODES:
            return _FOREIGN
        return _VERIFY_CODES.get(error.verify_code, f"its certificate: {error.verify_message}")
    known = error.reason or type(error).__name__
    return _REASONS.get(known, f"encryption failed: {known.lower().replace('_', ' ')}")
