"""The mutual TLS (mTLS) credentials of a process: its certificate, trusted CAs and revocations.

Only TLS 1.3 is allowed. Both sides must present a certificate, except that a client may
authenticate with a token if the cluster has any.

The files are reloaded when they change, so new connections use a renewed certificate without a
restart. Invalid files are an error at startup. If a reload fails, the error is logged, the previous
credentials stay in use, and the reload is retried.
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
"""Minimum interval between checks of the files for changes."""


ENDS_SOON_S = 30 * 86_400.0
"""Expiry warnings start this long before a certificate expires."""


_SHOWN = "paxos token"
"""The key that holds the token's hash in the stand-in certificate from ``shown_token``."""


listening: dict[str, Credentials] = {}
"""The credentials of each TLS listener in this process, by URL."""


class Expelled(Protocol):
    """A channel that can be closed when its peer's certificate is revoked."""

    @property
    def who(self) -> Identity:
        """See ``paxos.transport.Proven``."""

    @property
    def closed(self) -> bool:
        """See ``paxos.transport.Channel``."""

    def send_nowait(self, frames: Iterable[bytes]) -> None:
        """See ``paxos.transport.Channel``."""

    def expel(self, why: str) -> None:
        """Close the channel and wake its poller."""


class _Loaded(NamedTuple):
    listening: ssl.SSLContext
    dialling: ssl.SSLContext
    own: Mapping[str, Any]


class Credentials:
    """The TLS credentials of one process.

    Args:
        files: The paths of the certificate, key, CAs and revocation list.

    Attributes:
        tokens: The owners of the valid tokens, by token hash. A listening node keeps this current.

    Raises:
        CredentialsInvalid: The files are missing or invalid.
    """

    tokens: Mapping[str, str] = MappingProxyType({})

    def __init__(self, files: CredentialFiles) -> None:
        self._files = files
        self._looked = time.monotonic()
        paths = (files.certificate, files.key, files.authority)
        self._tls = Reloading(paths, partial(_load, files))
        self._revoked = Reloading([files.revoked], partial(read_revoked, files.revoked))
        self._channels: WeakSet[Expelled] = WeakSet()
        self._checked = self._revoked.value, self.tokens
        """The revocation list and tokens against which all channels were last checked."""

    def context(self, *, listening: bool) -> ssl.SSLContext:
        """Return the TLS context for a new connection."""
        self._refresh()
        loaded = self._tls.value
        if not listening:
            return loaded.dialling
        # A client certificate is optional only if the cluster has tokens.
        wanted = ssl.CERT_OPTIONAL if self.tokens else ssl.CERT_REQUIRED
        loaded.listening.verify_mode = wanted
        return loaded.listening

    def identify(self, certificate: Mapping[str, Any]) -> Identity:
        """Return the peer's identity, taking the current revocations and tokens into account.

        ``certificate`` is a peer certificate, or the result of ``shown_token``.
        """
        if not certificate:
            return Identity(None, "unknown client", math.inf, "peer presented no certificate")
        if _SHOWN in certificate:
            token = certificate[_SHOWN]
            name = self.tokens.get(token)
            if name is None:
                why = "invalid token: it was revoked or never issued"
                return Identity(None, "unknown client", math.inf, why)
            return Identity(Role.CLIENT, name, math.inf, token=token)
        self._refresh()
        return self._identity(certificate)

    def shown_token(self, frame: bytes) -> Mapping[str, Any]:
        """Return a stand-in certificate if a connection's first frame is a token, else ``{}``."""
        token = shown_in(frame)
        return {_SHOWN: token} if token else {}

    def impostor(self, frame: bytes, who: Identity) -> str:
        """Return why a connection must be refused, or "" if it is acceptable.

        It is refused if the identity ``who`` is invalid, or does not match the connection's first
        frame. See ``paxos.net.handshake.impostor``.
        """
        return (who.fault and f"{who}: {who.fault}") or handshake.impostor(frame, who)

    def refusal(self, why: str) -> bytes:
        """Return the frame that refuses a connection with the reason ``why``."""
        return handshake.encode(handshake.Rejected(why))

    def watch(self, channel: Expelled) -> None:
        """Register a channel to be checked by ``end_revoked`` for as long as it exists."""
        self._channels.add(channel)

    def end_revoked(self) -> None:
        """Close the channels whose peer's certificate or token has been revoked."""
        self._refresh()
        present = self._revoked.value, self.tokens
        if present == self._checked:
            return
        self._checked = present
        for channel in list(self._channels):
            fault = channel.who.fault
            if fault and not channel.closed:
                channel.expel(f"{channel.who}: {fault}")

    @property
    def own(self) -> Identity:
        """The identity of this process's certificate."""
        self._refresh()
        return self._identity(self._tls.value.own)

    @property
    def lets_in_plain(self) -> bool:
        """Whether listeners also accept plaintext connections."""
        return self._files.plain

    @property
    def takes_proxies(self) -> bool:
        """Whether this process may reach nodes through a reverse proxy that terminates TLS."""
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
        # Reload separately, so that a bad certificate does not delay a revocation, or vice versa.
        if any([self._tls.refresh(), self._revoked.refresh()]):
            from paxos.logging.setup import logger  # lazy, for faster client startup

            own = self._identity(self._tls.value.own)
            logger().info("certificates read again", own=str(own), ends=day(own.ends))

    def _identity(self, certificate: Mapping[str, Any]) -> Identity:
        return identify(certificate, self._files.cluster, self._files.names, self._revoked.value)


def day(moment: float) -> str:
    """Format an expiry time, in seconds since the Unix epoch, as a UTC date."""
    if moment == math.inf:
        return "it is revoked"  # tokens do not expire, so callers print "until it is revoked"
    return time.strftime("%Y-%m-%d", time.gmtime(moment))


def warning(identity: Identity, now: float) -> str:
    """Return a warning if a certificate has expired or expires soon, else an empty string."""
    left_s = identity.ends - now
    if left_s > ENDS_SOON_S:
        return ""
    when = f"{'expires' if left_s > 0 else 'expired'} on {day(identity.ends)}"
    return f"the certificate of {identity} {when}: renew it"


def _load(files: CredentialFiles) -> _Loaded:
    listening = _context(files, ssl.PROTOCOL_TLS_SERVER)
    # Send no session tickets. TLS sessions are never resumed, and a ticket sent to a client that
    # has already closed its socket causes a connection reset.
    listening.num_tickets = 0
    dialling = _context(files, ssl.PROTOCOL_TLS_CLIENT)
    return _Loaded(listening, dialling, _own(files, listening))


def trusting(files: CredentialFiles, protocol: int) -> ssl.SSLContext:
    """Return a TLS context that verifies the peer against the CAs, and has no certificate.

    Raises:
        CredentialsInvalid: The CA file is missing or invalid.
    """
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # Nodes are identified by the ID in their certificate, not by host name.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    # Allow trusting one intermediate CA without trusting everything under its root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        context.load_verify_locations(files.authority)
    except OSError as error:
        raise _unusable(files.authority, error, "CA certificates") from error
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
        return CredentialsInvalid(
            f"{path}: does not contain {wanted} in PEM format ({error.reason})"
        )
    return CredentialsInvalid(
        f"{error.filename or path}: cannot be read ({error.strerror}); check the path in [tls] in"
        " cluster.toml, or create a certificate with `paxos cert issue`"
    )


def _refuse_password() -> str:
    raise CredentialsInvalid(
        "password-protected private keys are not supported: store the key without a password, on"
        " an encrypted disk"
    )


def _own(files: CredentialFiles, listening: ssl.SSLContext) -> Mapping[str, Any]:
    """Validate this process's certificate, and return it as a peer would see it.

    The process runs an in-memory TLS handshake with itself. A certificate that peers would reject
    is therefore detected at startup.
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
            f"{files.certificate}: peers would reject this certificate: {error.verify_message};"
            f" the trusted CAs are in {files.authority}"
        ) from error
    except ssl.SSLError as error:
        raise CredentialsInvalid(
            f"{files.certificate}: a TLS 1.3 handshake with this certificate fails: {error.reason}"
        ) from error
    return judging.getpeercert() or {}


def __getattr__(name: str) -> Any:
    """Keep two functions importable from this module, as they were in release 0.3.0.

    They have moved to ``paxos.cluster.credentials``, which is in a higher layer.
    """
    if name in ("credentials_of", "transports_of"):
        return getattr(import_module("paxos.cluster.credentials"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
