"""Validation of a peer's certificate chain for as long as its connection is open.

OpenSSL verifies signatures once, in the handshake. ``validate`` checks everything that can change
afterwards, for every certificate in the chain: revocation, expiry and trust in the CA.
"""

from __future__ import annotations

import base64
import re
import ssl
import time
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any

from paxos.net.peer_identity import Identity
from paxos.security.revocation import Revocations, is_revoked

_ISSUERS_KEY = "paxos issuers"
_TRUST_ANCHOR_KEY = "paxos trust anchor"
_PEM_PATTERN = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]*)-----END")


def peer_certificate(tls: ssl.SSLObject) -> Mapping[str, Any]:
    """Return ``tls.getpeercert()`` extended by the verified chain, or ``{}`` if there is none."""
    leaf = tls.getpeercert()
    if not leaf:
        return {}
    # The public method returns DER that the standard library cannot parse.
    chain = tls._sslobj.get_verified_chain()  # type: ignore[attr-defined]
    issuers = tuple(each.get_info() for each in chain[1:])
    return {
        **leaf,
        _ISSUERS_KEY: issuers,
        _TRUST_ANCHOR_KEY: ssl.PEM_cert_to_DER_cert(chain[-1].public_bytes()),
    }


def parse_pem_certificates(pem: bytes) -> tuple[bytes, ...]:
    """Return the DER encoding of each certificate in a PEM file.

    Raises:
        ValueError: A certificate is not valid Base64.
    """
    return tuple(base64.b64decode(each) for each in _PEM_PATTERN.findall(pem))


def validate(
    identity: Identity,
    certificate: Mapping[str, Any],
    revoked: Revocations,
    trusted: Iterable[bytes] | None,
) -> Identity:
    """Return ``identity`` with the expiry time of its whole chain, and a fault if that is invalid.

    Args:
        identity: The identity that the certificate names.
        certificate: The result of ``peer_certificate``.
        revoked: The current revocation list.
        trusted: The current CA certificates in DER, or None for the system's CAs.
    """
    issuers = certificate.get(_ISSUERS_KEY, ())
    for issuer in issuers:
        expires_at = ssl.cert_time_to_seconds(issuer["notAfter"])
        if expires_at <= identity.ends:
            identity = replace(identity, ends=expires_at, expiring_ca=_subject_name(issuer))
    fault = (
        _revocation_error(certificate, revoked)
        or _expiry_error(identity)
        or _trust_error(certificate, trusted)
    )
    return replace(identity, fault=fault) if fault else identity


def _revocation_error(certificate: Mapping[str, Any], revoked: Revocations) -> str:
    if is_revoked(revoked, certificate, is_ca=False):
        return "its certificate was revoked"
    for issuer in certificate.get(_ISSUERS_KEY, ()):
        if is_revoked(revoked, issuer, is_ca=True):
            return f"the certificate of its CA {_subject_name(issuer)!r} was revoked"
    return ""


def _expiry_error(identity: Identity) -> str:
    if time.time() <= identity.ends:
        return ""
    if identity.expiring_ca:
        return f"the certificate of its CA {identity.expiring_ca!r} has expired"
    return "its certificate has expired"


def _trust_error(certificate: Mapping[str, Any], trusted: Iterable[bytes] | None) -> str:
    # A TRUSTED CERTIFICATE block has trust settings after the certificate.
    if trusted is None or any(each.startswith(certificate[_TRUST_ANCHOR_KEY]) for each in trusted):
        return ""
    anchor = (certificate, *certificate[_ISSUERS_KEY])[-1]
    return f"its CA {_subject_name(anchor)!r} is no longer trusted"


def _subject_name(certificate: Mapping[str, Any]) -> str:
    subject = dict(pair for part in certificate.get("subject", ()) for pair in part)
    return str(subject.get("commonName") or ", ".join(subject.values()) or "unnamed")
