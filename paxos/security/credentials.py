"""What one process shows of itself on encrypted connections, and whose word it takes.

Owns the files of certificates: they are read here, and read again once they change, so that a
renewed certificate counts from the next connection on, without a restart. What cannot be used is
refused at the start. Later it leaves what was there before in force, is logged, and is retried. TLS
1.3 only, and both sides must show a certificate, or a client a token, if the cluster knows any.
"""

from __future__ import annotations

import math
import ssl
import time
from collections.abc import Iterable, Mapping
from functools import partial
from importlib import import_module
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol
from weakref import WeakSet

from paxos.net import handshake
from paxos.net.peer_identity import Identity, Role, identify
from paxos.security.reloading import Reloading
from paxos.security.revocation import read_revoked
from paxos.security.settings import CredentialFiles, CredentialsInvalid
from paxos.security.tokens import shown_in

if TYPE_CHECKING:
    pass


LOOK_INTERVAL_S = 1.0
"""How often the files are looked at, at the most."""


ENDS_SOON_S = 30 * 86_400.0
"""From so long before its end a certificate is spoken of."""


_SHOWN = "paxos token"
"""What a token stands under where a certificate would."""


listening: dict[str, Credentials] = {}
"""By URL, what the nodes of this process show where they listen encrypted."""


class Expelled(Protocol):
    """A channel that can be ended when the other side's certificate is revoked."""

    @property
    def who(self) -> Identity:
        """See ``paxos.transport.Proven``."""

    @property
    def closed(self) -> bool:
        """See ``paxos.transport.Channel``."""

    def send_nowait(self, frames: Iterable[bytes]) -> None:
        """See ``paxos.transport.Channel``."""

    def expel(self, why: str) -> None:
        """End it, and ring."""


class _Loaded(NamedTuple):
    listening: ssl.SSLContext
    dialling: ssl.SSLContext
    own: Mapping[str, Any]


class Credentials:
    """The certificates of one process.

    Args:
        files: Where they are.

    Attributes:
        tokens: Whose the tokens are that count, by their hashes. A node that listens keeps them.

    Raises:
        CredentialsInvalid: They cannot be used.
    """

    tokens: Mapping[str, str] = MappingProxyType({})

    def __init__(self, files: CredentialFiles) -> None:
        self._files = files
        self._looked = time.monotonic()
        paths = (files.certificate, files.key, files.authority)
        self._tls = Reloading(paths, partial(_load, files))
        self._revoked = Reloading([files.revoked], partial(read_revoked, files.revoked))
        self._channels: WeakSet[Expelled] = WeakSet()
        self._judged = self._revoked.value, self.tokens
        """The revoked ones, and the tokens, that all channels were held against."""

    def context(self, *, listening: bool) -> ssl.SSLContext:
        """Return what a new connection is encrypted with."""
        self._refresh()
        loaded = self._tls.value
        if not listening:
            return loaded.dialling
        # As long as there is no token, nobody gets further without a certificate.
        wanted = ssl.CERT_OPTIONAL if self.tokens else ssl.CERT_REQUIRED
        loaded.listening.verify_mode = wanted
        return loaded.listening

    def identify(self, certificate: Mapping[str, Any]) -> Identity:
        """Return whom the other side's certificate speaks for, as things stand now.

        Or its token, where ``shown_token`` gave what stands in the place of a certificate.
        """
        if not certificate:
            return Identity(None, "somebody", math.inf, "it shows no certificate")
        if _SHOWN in certificate:
            token = certificate[_SHOWN]
            name = self.tokens.get(token)
            if name is None:
                why = "its token does not count here: it was revoked, or never made"
                return Identity(None, "somebody", math.inf, why)
            return Identity(Role.CLIENT, name, math.inf, token=token)
        self._refresh()
        return self._identity(certificate)

    def shown_token(self, frame: bytes) -> Mapping[str, Any]:
        """Return what stands for a certificate if the very first frame shows a token."""
        token = shown_in(frame)
        return {_SHOWN: token} if token else {}

    def impostor(self, frame: bytes, who: Identity) -> str:
        """Return why the sender of a connection's first frame is not ``who``; empty if it may be.

        See ``paxos.net.handshake.impostor``. What is no handshake claims nothing.
        """
        return (who.fault and f"{who}: {who.fault}") or handshake.impostor(frame, who)

    def refusal(self, why: str) -> bytes:
        """Return the frame that tells somebody why he is refused."""
        return handshake.encode(handshake.Rejected(why))

    def watch(self, channel: Expelled) -> None:
        """Have ``end_revoked`` look at a channel for as long as it is used."""
        self._channels.add(channel)

    def end_revoked(self) -> None:
        """End the channels whose other side's certificate or token was revoked meanwhile."""
        self._refresh()
        present = self._revoked.value, self.tokens
        if present == self._judged:
            return
        self._judged = present
        for channel in list(self._channels):
            fault = channel.who.fault
            if fault and not channel.closed:
                channel.expel(f"{channel.who}: {fault}")

    @property
    def own(self) -> Identity:
        """Whom this process' certificate speaks for."""
        self._refresh()
        return self._identity(self._tls.value.own)

    @property
    def lets_in_plain(self) -> bool:
        """Whether a port of this process takes connections without encryption, too."""
        return self._files.plain

    @property
    def takes_proxies(self) -> bool:
        """Whether a proxy may stand in front of the nodes that this process dials."""
        return self.own.role is not Role.NODE

    def _is_due(self) -> bool:
        """Whether to check the files now: at most once in ``LOOK_INTERVAL_S``."""
        now = time.monotonic()
        if now < self._looked + LOOK_INTERVAL_S:
            return False
        self._looked = now
        return True

    def _refresh(self) -> None:
        if not self._is_due():
            return
        # Separately: a certificate that cannot be used must not delay a revocation, or the reverse.
        if any([self._tls.refresh(), self._revoked.refresh()]):
            from paxos.logging.setup import logger  # clients start sooner without

            own = self._identity(self._tls.value.own)
            logger().info("certificates read again", own=str(own), ends=day(own.ends))

    def _identity(self, certificate: Mapping[str, Any]) -> Identity:
        return identify(certificate, self._files.cluster, self._files.names, self._revoked.value)


def day(moment: float) -> str:
    """Return the day of a moment in seconds since 1970, as people write it."""
    if moment == math.inf:
        return "it is revoked"  # tokens have no other end
    return time.strftime("%Y-%m-%d", time.gmtime(moment))


def warning(identity: Identity, now: float) -> str:
    """Return what is to be said of a certificate whose end is near; empty if it is not."""
    left_s = identity.ends - now
    if left_s > ENDS_SOON_S:
        return ""
    when = f"ends on {day(identity.ends)}" if left_s > 0 else f"ended on {day(identity.ends)}"
    return f"the certificate of {identity} {when}: renew it"


def _load(files: CredentialFiles) -> _Loaded:
    listening = _context(files, ssl.PROTOCOL_TLS_SERVER)
    # Nobody resumes a session here, and a ticket for a client that has gone breaks its connection.
    listening.num_tickets = 0
    dialling = _context(files, ssl.PROTOCOL_TLS_CLIENT)
    return _Loaded(listening, dialling, _own(files, listening))


def trusting(files: CredentialFiles, protocol: int) -> ssl.SSLContext:
    """Return a context that shows nothing, and wants a certificate whose authority counts.

    Raises:
        CredentialsInvalid: There is none to trust.
    """
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # Names of machines prove nothing here: a certificate says which node it is.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    # A company may trust one of its intermediate authorities, and not all below its root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        context.load_verify_locations(files.authority)
    except OSError as error:
        raise _unusable(files.authority, error, "certificates of authorities") from error
    return context


def _context(files: CredentialFiles, protocol: int) -> ssl.SSLContext:
    context = trusting(files, protocol)
    _load_certificate(context, files)
    return context


def _load_certificate(context: ssl.SSLContext, files: CredentialFiles) -> None:
    try:
        context.load_cert_chain(files.certificate, files.key, password=_refuse_password)
    except OSError as error:
        raise _unusable(
            files.key or files.certificate, error, "a certificate and its key"
        ) from error


def _unusable(path: Path, error: OSError, wanted: str) -> CredentialsInvalid:
    if isinstance(error, ssl.SSLError):
        return CredentialsInvalid(f"{path}: does not hold {wanted} in PEM form ({error.reason})")
    return CredentialsInvalid(
        f"{error.filename or path}: cannot be read ({error.strerror}); `paxos cert issue` makes a"
        " certificate, and [tls] in cluster.toml names it"
    )


def _refuse_password() -> str:
    raise CredentialsInvalid(
        "a private key is locked with a password, and nobody is there to type it: store it without"
        " one, on an encrypted disk"
    )


def _own(files: CredentialFiles, listening: ssl.SSLContext) -> Mapping[str, Any]:
    """Return what our own certificate says, as others will see it.

    It is shown to ourselves, in memory: so what others would refuse is found at the start.
    """
    naive = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    naive.check_hostname = False
    naive.verify_mode = ssl.CERT_NONE
    _load_certificate(naive, files)
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    showing = naive.wrap_bio(back, there)
    judging = listening.wrap_bio(there, back, server_side=True)
    try:
        for side in (showing, judging, showing, judging):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
    except ssl.SSLCertVerificationError as error:
        raise CredentialsInvalid(
            f"{files.certificate}: nobody would take this certificate: {error.verify_message};"
            f" the authorities are those of {files.authority}"
        ) from error
    except ssl.SSLError as error:
        raise CredentialsInvalid(
            f"{files.certificate}: a TLS 1.3 handshake with this certificate fails: {error.reason}"
        ) from error
    return judging.getpeercert() or {}


def __getattr__(name: str) -> Any:
    """Provide the two functions that release 0.3.0 had here. They belong to a higher layer."""
    if name in ("credentials_of", "transports_of"):
        return getattr(import_module("paxos.cluster.credentials"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
