"""Generation of keys and X.509 certificates for a cluster's certificate authority (CA).

This module does no file I/O. It imports ``cryptography`` on first use, because that takes longer
than most commands.
"""

from __future__ import annotations

import datetime
import ipaddress
import re
import secrets
from collections.abc import Iterable
from typing import Any, NamedTuple

from paxos.net.peer_identity import WILDCARD_ID, Role, identity_uri

CA_VALIDITY_DAYS = 3650
DEFAULT_VALIDITY_DAYS = 365
"""The default validity period of an issued certificate."""

LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")
"""The host names in a gateway's certificate if none are given."""

_match_dns_name = re.compile(
    r"(\*\.)?([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}", re.ASCII | re.I
).fullmatch

_PEM_BLOCK = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]*-----END CERTIFICATE-----")

_CLOCK_SKEW_TOLERANCE = datetime.timedelta(hours=1)
"""Certificates are backdated by this much to tolerate clock skew."""

_ALWAYS = (
    datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC),
    datetime.datetime(9999, 12, 31, tzinfo=datetime.UTC),
)
"""The validity period of a certificate that depends on no clock."""


class CertificateAndKey(NamedTuple):
    """A new certificate and its key.

    Attributes:
        certificate: The certificate, in PEM format.
        key: The unencrypted private key, in PEM format.
        serial: The serial number, in hex.
        expires_at: When it expires, in seconds since the Unix epoch.
    """

    certificate: bytes
    key: bytes
    serial: str
    expires_at: float


def make_authority(cluster: str, days: float = CA_VALIDITY_DAYS) -> CertificateAndKey:
    """Create a self-signed CA for the nodes and clients of one cluster."""
    crypto = _import_cryptography()
    key = crypto.ec.generate_private_key(crypto.ec.SECP256R1())
    # Shared CAs must differ in their names too, or a peer would look up the wrong one.
    name = _make_x509_name(
        crypto, f"paxos cluster {cluster if cluster != WILDCARD_ID else secrets.token_hex(16)}"
    )
    return _self_sign(crypto, _certificate_builder(crypto, name, name, key.public_key(), days), key)


def derive_authority(seed: bytes, label: str) -> CertificateAndKey:
    """Create a CA that never expires, and that depends only on 32 secret bytes and a hex label."""
    crypto = _import_cryptography()
    curve = crypto.ec.SECP256R1()
    key = crypto.ec.derive_private_key(int.from_bytes(seed) % (curve.group_order - 1) + 1, curve)
    name = _make_x509_name(crypto, f"paxos secret {label}")
    serial = int(label, 16) + 1
    builder = _certificate_builder(crypto, name, name, key.public_key(), None, serial=serial)
    return _self_sign(crypto, builder, key, is_deterministic=True)


def _self_sign(
    crypto: Any, builder: Any, key: Any, *, is_deterministic: bool = False
) -> CertificateAndKey:
    key_usage = dict.fromkeys(_KEY_USAGES, False) | {"key_cert_sign": True, "crl_sign": True}
    builder = builder.add_extension(crypto.x509.BasicConstraints(True, 0), critical=True)
    builder = builder.add_extension(crypto.x509.KeyUsage(**key_usage), critical=True)
    return _sign(crypto, builder, key, key, is_deterministic=is_deterministic)


def read_expiry(certificate: bytes) -> float:
    """Return when the first certificate in a PEM file expires, in seconds since the Unix epoch."""
    first = _import_cryptography().x509.load_pem_x509_certificate(certificate)
    return float(first.not_valid_after_utc.timestamp())


def renew_ca_certificate(authority: bytes, authority_key: bytes) -> bytes:
    """Return a CA's certificate with a new expiry date. All three are in PEM format.

    The name and key stay, so the old and the new CA certificate validate the same certificates.
    Processes can therefore switch in any order.

    Raises:
        ValueError: The CA is not self-signed with this key.
    """
    crypto = _import_cryptography()
    old = crypto.x509.load_pem_x509_certificate(authority)
    key = crypto.serialization.load_pem_private_key(authority_key, None)
    if old.issuer != old.subject or old.public_key() != key.public_key():
        raise ValueError("the CA's certificate is not self-signed with the CA's private key")
    builder = _certificate_builder(
        crypto, old.subject, old.subject, key.public_key(), CA_VALIDITY_DAYS
    )
    for each in old.extensions:
        if not isinstance(each.value, crypto.x509.SubjectKeyIdentifier):
            builder = builder.add_extension(each.value, each.critical)
    return _sign(crypto, builder, key, key).certificate


def replace_ca_certificate(trusted: bytes, authority: bytes) -> bytes:
    """Return a CA file in which ``authority`` replaces older certificates of the same CA."""
    crypto = _import_cryptography()
    new = crypto.x509.load_pem_x509_certificate(authority)

    def replace_pem_block(block: re.Match[bytes]) -> bytes:
        old = crypto.x509.load_pem_x509_certificate(block[0])
        is_same_ca = (old.subject, old.public_key()) == (new.subject, new.public_key())
        if is_same_ca and old.not_valid_after_utc < new.not_valid_after_utc:
            return bytes(new.public_bytes(crypto.serialization.Encoding.PEM)).strip()
        return block[0]

    return _PEM_BLOCK.sub(replace_pem_block, trusted)


def issue(
    authority: bytes,
    authority_key: bytes,
    cluster: str,
    role: Role,
    name: str,
    days: float | None = DEFAULT_VALIDITY_DAYS,
    hosts: Iterable[str] = (),
) -> CertificateAndKey:
    """Generate a key and issue a certificate for ``name``.

    Args:
        authority: The CA certificate, in PEM format.
        authority_key: The CA's private key, in PEM format.
        cluster: The cluster ID.
        role: The role of the identity.
        name: The name of the identity. For a node, this is its ID.
        days: The validity period, or None for no limit. Tests use a negative value to get an
            expired certificate.
        hosts: The DNS names and IP addresses at which clients reach a gateway.

    Raises:
        ValueError: A host is invalid.
    """
    crypto = _import_cryptography()
    issuer = crypto.x509.load_pem_x509_certificate(authority)
    signing_key = crypto.serialization.load_pem_private_key(authority_key, None)
    key = crypto.ec.generate_private_key(crypto.ec.SECP256R1())
    key_usage = dict.fromkeys(_KEY_USAGES, False) | {"digital_signature": True}
    # A client's certificate is not valid for a TLS server, so that a client cannot pose as one.
    usages = [crypto.oid.ExtendedKeyUsageOID.CLIENT_AUTH]
    if role in (Role.NODE, Role.PROXY, Role.GATEWAY):
        usages.append(crypto.oid.ExtendedKeyUsageOID.SERVER_AUTH)
    identity = crypto.x509.UniformResourceIdentifier(identity_uri(cluster, role, name))
    names = [identity, *(_make_san_entry(crypto, check_host(each)) for each in hosts)]
    subject = _make_x509_name(crypto, f"{role.value} {name}")
    builder = (
        # A certificate never outlives the CA, so its expiry warning also covers the CA's expiry.
        _certificate_builder(
            crypto, subject, issuer.subject, key.public_key(), days, issuer.not_valid_after_utc
        )
        .add_extension(crypto.x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(crypto.x509.KeyUsage(**key_usage), critical=True)
        .add_extension(crypto.x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(crypto.x509.SubjectAlternativeName(names), critical=False)
        .add_extension(
            crypto.x509.AuthorityKeyIdentifier.from_issuer_public_key(signing_key.public_key()),
            critical=False,
        )
    )
    return _sign(crypto, builder, key, signing_key)


def check_host(host: str) -> str:
    """Validate a DNS name or an IP address, and return it.

    Raises:
        ValueError: It is neither.
    """
    if _parse_ip_address(host) is None and not _match_dns_name(host):
        raise ValueError(
            f"{host!r} is not a DNS name or an IP address: give the host without a scheme or port"
        )
    return host


def read_san_hosts(certificate: bytes) -> list[str]:
    """Return the DNS names and IP addresses in a certificate from ``issue``, in PEM format."""
    x509 = _import_cryptography().x509
    extensions = x509.load_pem_x509_certificate(certificate).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [str(each.value) for each in names if isinstance(each, x509.DNSName | x509.IPAddress)]


def _parse_ip_address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def _make_san_entry(crypto: Any, host: str) -> Any:
    address = _parse_ip_address(host)
    return crypto.x509.DNSName(host) if address is None else crypto.x509.IPAddress(address)


_KEY_USAGES = (
    "digital_signature",
    "content_commitment",
    "key_encipherment",
    "data_encipherment",
    "key_agreement",
    "key_cert_sign",
    "crl_sign",
    "encipher_only",
    "decipher_only",
)


def _certificate_builder(
    crypto: Any,
    subject: Any,
    issuer: Any,
    public_key: Any,
    days: float | None,
    expires_at_max: datetime.datetime = _ALWAYS[1],
    *,
    serial: int = 0,
) -> Any:
    if days is None:
        starts_at, expires_at = _ALWAYS[0], expires_at_max
    else:
        now = datetime.datetime.now(datetime.UTC)
        expires_at = min(now + datetime.timedelta(days=days), expires_at_max)
        starts_at = min(now, expires_at) - _CLOCK_SKEW_TOLERANCE
    return (
        crypto.x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public_key)
        .serial_number(serial or crypto.x509.random_serial_number())
        .not_valid_before(starts_at)
        .not_valid_after(expires_at)
        .add_extension(crypto.x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
    )


def _sign(
    crypto: Any, builder: Any, key: Any, signing_key: Any, *, is_deterministic: bool = False
) -> CertificateAndKey:
    certificate = builder.sign(
        signing_key, crypto.hashes.SHA256(), ecdsa_deterministic=is_deterministic or None
    )
    pem = crypto.serialization.Encoding.PEM
    private_key_pem = key.private_bytes(
        pem, crypto.serialization.PrivateFormat.PKCS8, crypto.serialization.NoEncryption()
    )
    expires_at = certificate.not_valid_after_utc.timestamp()
    return CertificateAndKey(
        certificate.public_bytes(pem), private_key_pem, f"{certificate.serial_number:x}", expires_at
    )


def _make_x509_name(crypto: Any, text: str) -> Any:
    return crypto.x509.Name([crypto.x509.NameAttribute(crypto.oid.NameOID.COMMON_NAME, text[:64])])


class _CryptoModules(NamedTuple):
    x509: Any
    oid: Any
    hashes: Any
    serialization: Any
    ec: Any


def _import_cryptography() -> _CryptoModules:
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509 import oid

    return _CryptoModules(x509, oid, hashes, serialization, ec)
