"""TLS credentials for clients that authenticate with a token instead of a certificate.

The client sends the token as the first frame, and only after the server has authenticated. With the
cluster's CA, it verifies a node or a proxy like any other client. Without, the token itself
authenticates a node; see ``paxos.security.server_proof``.
"""

from __future__ import annotations

import math
import ssl
import time
from collections.abc import Mapping
from copy import copy
from functools import partial
from typing import Any

from paxos.core.errors import ensure
from paxos.net.peer_identity import WILDCARD_ID, Identity, Role
from paxos.security.contexts import load_trust_store
from paxos.security.credentials import Credentials, RevocableChannel
from paxos.security.reloading import ReloadableValue
from paxos.security.revocation import read_revocation_list
from paxos.security.server_proof import ALPN_PROTOCOL
from paxos.security.settings import CredentialFiles
from paxos.security.tokens import hash_token, token_frame

PROVEN_NODE: Mapping[str, Any] = {"paxos proof": True}
"""Stands in for the certificate of a server that has proved its knowledge of the token."""


class TokenCredentials(Credentials):
    """Credentials that present a token.

    Args:
        files: The trusted CAs and the revocation list. The certificate is not read.
        token: The token printed by ``paxos access token``.

    Raises:
        CredentialsInvalid: The files are missing or invalid.
    """

    def __init__(self, files: CredentialFiles, token: str) -> None:
        self._files = files
        self._token = token
        self._checked_at = time.monotonic()
        trust_store_loader = partial(load_trust_store, files, ssl.PROTOCOL_TLS_CLIENT)
        self._trust_store = ReloadableValue([files.authority], trust_store_loader)
        self._revocations = ReloadableValue(
            [files.revoked], partial(read_revocation_list, files.revoked)
        )

    def with_token(self, token: str) -> TokenCredentials:
        """Return credentials that present another token. They share these files."""
        other = copy(self)
        other._token = token
        return other

    def context(self, *, listening: bool) -> ssl.SSLContext:
        """Return the TLS context for a new connection."""
        ensure(not listening, "a node must use a certificate, not a token")
        self._refresh()
        return self._trust_store.value.context

    def identify(self, certificate: Mapping[str, Any]) -> Identity:
        """Return the identity of the peer's certificate."""
        self._refresh()
        return self._peer_identity(certificate)

    def watch(self, channel: RevocableChannel) -> None:
        """Send the token on a new channel whose peer has authenticated."""
        channel.send_nowait([token_frame(self._token)])

    @property
    def own(self) -> Identity:
        """A placeholder identity. Only the nodes know the name that the token belongs to."""
        return Identity(Role.CLIENT, "with a token", math.inf)

    @property
    def _trusted_cas(self) -> tuple[bytes, ...]:
        return self._trust_store.value.certificates

    def _refresh(self) -> None:
        if self._is_reload_due():
            self._trust_store.refresh()
            self._revocations.refresh()


class TokenOnlyCredentials(TokenCredentials):
    """Credentials that have only a token, and no file. The node must prove that it knows the token.

    Attributes:
        token_hash: The key of that proof.
    """

    def __init__(self, token: str) -> None:
        self._token = token
        self.token_hash = hash_token(token)
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.minimum_version = ssl.TLSVersion.TLSv1_3
        # TLS still checks that the server has its certificate's key, and the proof covers the rest.
        self._context.check_hostname = False
        self._context.verify_mode = ssl.CERT_NONE
        # Some proxies would end the handshake with a vague alert if they knew no protocol here.
        self._context.set_alpn_protocols([ALPN_PROTOCOL, "http/1.1"])

    def context(self, *, listening: bool) -> ssl.SSLContext:
        """Return the TLS context for a new connection."""
        ensure(not listening, "a node must use a certificate, not a token")
        return self._context

    def identify(self, certificate: Mapping[str, Any]) -> Identity:
        """Return the server's identity. ``certificate`` is ``PROVEN_NODE``, or empty until then."""
        if certificate is not PROVEN_NODE:
            return Identity(None, "unknown server", math.inf, "it has not proved the token")
        return Identity(Role.NODE, WILDCARD_ID, math.inf)
