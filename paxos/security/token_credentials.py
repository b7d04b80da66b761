"""Encrypted connections of clients that show a token in place of a certificate.

They judge the nodes as every client does, by the cluster's authority. Owns the moment at which the
token leaves: first of all, and only once the other side has proved to be a node, or a proxy that
may stand in front of one.
"""

from __future__ import annotations

import math
import ssl
import time
from collections.abc import Mapping
from functools import partial
from typing import Any

from paxos.core.errors import ensure
from paxos.net.peer_identity import Identity, Role
from paxos.security.credentials import Credentials, Expelled, trusting
from paxos.security.reloading import Reloading
from paxos.security.revocation import read_revoked
from paxos.security.settings import CredentialFiles
from paxos.security.tokens import frame_of


class TokenCredentials(Credentials):
    """Shows a token.

    Args:
        files: Whose word counts, and what was revoked. Its certificate is not read.
        token: As ``paxos access token`` printed it.

    Raises:
        CredentialsInvalid: The files cannot be used.
    """

    def __init__(self, files: CredentialFiles, token: str) -> None:
        self._files = files
        self._token = token
        self._looked = time.monotonic()
        trust = partial(trusting, files, ssl.PROTOCOL_TLS_CLIENT)
        self._context = Reloading([files.authority], trust)
        self._revoked = Reloading([files.revoked], partial(read_revoked, files.revoked))

    def context(self, *, listening: bool) -> ssl.SSLContext:
        """Return what a new connection is encrypted with."""
        ensure(not listening, "a node shows its certificate, and no token")
        self._refresh()
        return self._context.value

    def identify(self, certificate: Mapping[str, Any]) -> Identity:
        """Return whom the other side's certificate speaks for."""
        self._refresh()
        return self._identity(certificate)

    def watch(self, channel: Expelled) -> None:
        """Show the token on a new channel, whose other side has proved who it is."""
        channel.send_nowait([frame_of(self._token)])

    @property
    def own(self) -> Identity:
        """Who this process is: the nodes know the name."""
        return Identity(Role.CLIENT, "with a token", math.inf)

    def _refresh(self) -> None:
        if self._is_due():
            self._context.refresh()
            self._revoked.refresh()
