"""Bearer tokens, for clients that cannot use certificates.

The cluster stores only a token's hash. A client sends its token as the first frame of a TLS
connection, and only to an authenticated server. Anyone who has a token can act as its owner, so
protect it like a private key.
"""

from __future__ import annotations

import secrets
from hashlib import sha256

ENVIRONMENT = "PAXOS_TOKEN"
"""If this environment variable is set, clients present its token instead of a certificate."""

_BYTES = 32
_MARK = b"paxos token "


def new_token() -> str:
    """Generate a random token."""
    return f"paxos-{secrets.token_urlsafe(_BYTES)}"


def hash_of(token: str) -> str:
    """Return the hash that the cluster stores. Tokens are long and random, so it needs no salt."""
    return sha256(token.encode()).hexdigest()


def frame_of(token: str) -> bytes:
    """Return the frame that presents a token."""
    return _MARK + token.encode()


def shown_in(frame: bytes) -> str:
    """Return the hash of the token in a frame, or an empty string if it is not a token frame."""
    return sha256(frame[len(_MARK) :]).hexdigest() if frame.startswith(_MARK) else ""
