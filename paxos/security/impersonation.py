"""Impersonation: a gateway connects to a node in the name of a caller that it has authenticated.

The gateway presents its own certificate, and names the caller in the connection's first frame. Two
independent checks limit this. Here, the certificate must have the role ``gateway``, and the name
must be a client's. In ``paxos.core.acl``, each request needs an ``impersonate`` grant.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from paxos.net.peer_identity import Identity, Role, is_client_name

_FRAME_PREFIX = b"paxos caller "
_CALLER_KEY = "paxos caller"
"""The key that ``with_caller`` adds to a certificate."""

COMBINED_NAME_BYTES_MAX = 1_000
"""The limit for the names of the caller and the gateway together. Both are one text in the log."""


def caller_frame(caller: str) -> bytes:
    """Return the frame that names a caller."""
    return _FRAME_PREFIX + caller.encode()


def with_caller(certificate: Mapping[str, Any], frame: bytes) -> Mapping[str, Any]:
    """Return ``certificate`` extended by the caller that ``frame`` names.

    Return ``{}`` if the frame is of another kind, or if the peer has no certificate or has already
    named a caller.
    """
    if (
        not frame.startswith(_FRAME_PREFIX)
        or _CALLER_KEY in certificate
        or "notAfter" not in certificate
    ):
        return {}
    return {**certificate, _CALLER_KEY: frame[len(_FRAME_PREFIX) :].decode(errors="replace")}


def effective_identity(peer: Identity, certificate: Mapping[str, Any]) -> Identity:
    """Return the caller that ``peer`` has named, or ``peer`` itself if it has named none."""
    caller = certificate.get(_CALLER_KEY)
    if caller is None or peer.fault:
        return peer
    if fault := impersonation_error(peer, caller):
        return Identity(None, str(peer), peer.ends, fault)
    return Identity(Role.CLIENT, caller, peer.ends, gateway=peer.name)


def impersonation_error(gateway: Identity, caller: str) -> str:
    """Return why ``gateway`` cannot name ``caller``, regardless of the ACL, or "" if it can."""
    if gateway.role is not Role.GATEWAY or not gateway.proved_name:
        return "its certificate is not a gateway's, so it cannot act for a caller"
    if not is_client_name(caller):
        return "a gateway can act only for a client, not for a node or a group"
    if len((caller + gateway.name).encode()) > COMBINED_NAME_BYTES_MAX:
        return (
            "the names of the caller and the gateway exceed"
            f" {COMBINED_NAME_BYTES_MAX} bytes together"
        )
    return ""
