"""Bearer tokens, for clients that cannot use certificates.

The cluster stores only a token's hash. A client sends its token as the first frame of a TLS
connection, and only to an authenticated server. Anyone who has a token can act as its owner, so
protect it like a private key.
"""

from __future__ import annotations

import os
import secrets
from hashlib import sha256

TOKEN_ENV_VAR = "PAXOS_TOKEN"  # noqa: S105 - not a secret
"""If this environment variable is set, clients present its token instead of a certificate."""

SITE_CREDENTIAL_VARIABLE = "PAXOS_SITE_CREDENTIAL"
"""Holds what ``paxos site add`` prints. Only an edge reads it, and not the site's programs."""

_TOKEN_BYTES = 32
_FRAME_PREFIX = b"paxos token "


def read_token() -> str:
    """Return the token in the environment, or an empty string."""
    return os.environ.get(TOKEN_ENV_VAR, "").strip()


def new_token() -> str:
    """Generate a random token."""
    return f"paxos-{secrets.token_urlsafe(_TOKEN_BYTES)}"


def hash_token(token: str) -> str:
    """Return the hash that the cluster stores. Tokens are long and random, so it needs no salt."""
    return sha256(token.encode()).hexdigest()


def token_frame(token: str) -> bytes:
    """Return the frame that presents a token."""
    return _FRAME_PREFIX + token.encode()


def parse_token_hash(frame: bytes) -> str:
    """Return the hash of the token in a frame, or an empty string if it is not a token frame."""
    return (
        sha256(frame[len(_FRAME_PREFIX) :]).hexdigest() if frame.startswith(_FRAME_PREFIX) else ""
    )
