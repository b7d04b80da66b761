"""A site's credential: one line of text with everything that its edge needs.

It is a prefix followed by a JSON object in URL-safe Base64. Later releases may add keys. Errors
never quote it, because it contains the token.
"""

from __future__ import annotations

import base64
import json
import os
from dataclasses import asdict, dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import transports
from paxos.security.errors import CredentialsInvalid
from paxos.security.token_credentials import TokenOnlyCredentials
from paxos.security.tokens import SITE_CREDENTIAL_VARIABLE
from transports.tls_only import enforce_tls

if TYPE_CHECKING:
    from paxos.service import TransportFor

_PREFIX = "paxos-site-"


@dataclass(frozen=True, slots=True)
class SiteCredential:
    """What ``paxos site add`` gives to an edge.

    Attributes:
        site: The site's name.
        upstream: The URLs of the replicas.
        scope: The key prefixes that the site may read.
        token: Authenticates the site to the nodes, and the nodes to the site.
    """

    site: str
    upstream: tuple[str, ...]
    scope: tuple[str, ...]
    token: str = field(repr=False)

    def encode(self) -> str:
        """Return the text, which needs no quoting in a shell or an environment file."""
        document = json.dumps(asdict(self), separators=(",", ":")).encode()
        return _PREFIX + base64.urlsafe_b64encode(document).decode().rstrip("=")

    def transports(self) -> TransportFor:
        """Return transports that present the token, and never fall back to plaintext."""
        credentials = TokenOnlyCredentials(self.token)
        return enforce_tls(partial(transports.transport_for, credentials=lambda: credentials))


def parse_credential(text: str) -> SiteCredential:
    """Invert ``SiteCredential.encode``.

    Raises:
        CredentialsInvalid: The text is no credential, or is incomplete.
    """
    try:
        document = json.loads(base64.urlsafe_b64decode(text.removeprefix(_PREFIX) + "=="))
    except ValueError, RecursionError:
        document = None
    match document:
        case {
            "site": str(site),
            "upstream": [_, *_] as urls,
            "scope": [*scope],
            "token": str(token),
        }:
            if token.isascii() and all(isinstance(each, str) for each in (*urls, *scope)):
                return SiteCredential(site, tuple(urls), tuple(scope), token)
    raise CredentialsInvalid(
        f"the site's credential ({SITE_CREDENTIAL_VARIABLE}) is invalid: copy the whole line that"
        f" `paxos site add` printed, which starts with {_PREFIX}"
    )


def read_credential(text: str | None) -> SiteCredential | None:
    """Return the credential in ``text``, or else in the environment, or None if that has none.

    Raises:
        CredentialsInvalid: It is invalid or empty, as after a ``paxos site add`` that failed.
    """
    text = os.environ.get(SITE_CREDENTIAL_VARIABLE) if text is None else text
    return None if text is None else parse_credential(text.strip())
