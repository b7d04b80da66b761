"""Server authentication by token: a node proves that it stores the hash of the client's token.

A client that has only a token cannot verify a certificate. After the TLS handshake, it sends the
start of its token's hash and a nonce. The node answers with an HMAC over the nonce and its own
certificate, keyed by the whole hash. Only if that matches the certificate which the client saw does
the client send its token, or anything else. A man in the middle can pass the challenge on, but the
answer then names the node's certificate, whose key it lacks. This is the idea of SCRAM's channel
binding. The client depends on no CA, so it survives any rotation of the secret or of the CA.

The client asks for this exchange with ALPN, so it precedes the frames of ``tls://`` and the HTTP
upgrade of ``wss://`` alike. Both messages have a fixed size. This module does no I/O.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Iterable

from paxos.net.handshake import WAITING_PREFIX

ALPN_PROTOCOL = "paxos-token-1"

_ID_CHARS = 16
"""How many of the hash's 64 hexadecimal digits name the token. The other 192 bits stay secret."""

_NONCE_BYTES = _MAC_BYTES = 32
CHALLENGE_BYTES = _ID_CHARS + _NONCE_BYTES
RESPONSE_BYTES = 1 + _MAC_BYTES

_PROVEN, _UNKNOWN, _WAITING = b"P", b"U", b"W"

INVALID_TOKEN_ERROR = "invalid token: it was revoked or never issued"  # noqa: S105 - not a secret
TOKENS_UNKNOWN_ERROR = (
    f"{WAITING_PREFIX}this node cannot validate tokens until it has its cluster's data."
    " Its log says what it waits for"
)


def new_challenge(token_hash: str) -> bytes:
    """Return the client's message."""
    return token_hash[:_ID_CHARS].encode() + secrets.token_bytes(_NONCE_BYTES)


def respond(
    challenge: bytes, token_hashes: Iterable[str] | None, certificate: bytes
) -> tuple[bytes, str]:
    """Return the node's message, and why it refuses the client or "".

    Args:
        challenge: The client's message.
        token_hashes: The hashes of the valid tokens, or None if the node cannot know them yet.
        certificate: The certificate that the node presented on this connection, in DER.
    """
    if token_hashes is None:
        return _WAITING + bytes(_MAC_BYTES), TOKENS_UNKNOWN_ERROR
    token_id = challenge[:_ID_CHARS].decode("latin-1")
    for each in token_hashes:
        if each[:_ID_CHARS] == token_id:
            return _proof(each, challenge, certificate), ""
    return _UNKNOWN + bytes(_MAC_BYTES), INVALID_TOKEN_ERROR


def response_error(response: bytes, token_hash: str, challenge: bytes, certificate: bytes) -> str:
    """Return why the server that presented ``certificate`` is not trusted, or "" if it is."""
    if hmac.compare_digest(response, _proof(token_hash, challenge, certificate)):
        return ""
    if response.startswith(_WAITING):
        return TOKENS_UNKNOWN_ERROR
    if response.startswith(_UNKNOWN):
        return f"{INVALID_TOKEN_ERROR}, or it is for another cluster"
    return "rejected the server: its proof of the token is wrong, so something intercepts TLS"


def _proof(token_hash: str, challenge: bytes, certificate: bytes) -> bytes:
    message = ALPN_PROTOCOL.encode() + challenge + certificate
    return _PROVEN + hmac.digest(token_hash.encode(), message, "sha256")
