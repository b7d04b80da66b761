"""Certificates as an organization's CA issues them: with intermediates and chosen serials."""

from __future__ import annotations

import datetime
from dataclasses import dataclass

import pytest

x509 = pytest.importorskip("cryptography.x509", reason="cryptography is in `secure`")


@dataclass
class Issued:
    certificate: object
    key: object
    issuer: Issued | None

    @property
    def pem(self):
        from cryptography.hazmat.primitives.serialization import Encoding

        return self.certificate.public_bytes(Encoding.PEM)

    def write(self, path):
        """Write the certificate, its intermediates and its key."""
        from cryptography.hazmat.primitives import serialization as s

        chain, each = b"", self
        while each.issuer:
            chain, each = chain + each.pem, each.issuer
        key = self.key.private_bytes(s.Encoding.PEM, s.PrivateFormat.PKCS8, s.NoEncryption())
        path.write_bytes(chain + key)
        return path


def issue(name, issuer=None, *, ca=False, serial=None, days=90, usage=None):
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.asymmetric import ec

    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    subject = x509.Name(
        [
            x509.NameAttribute(x509.NameOID.ORGANIZATION_NAME, "Müller, Inc."),
            x509.NameAttribute(x509.NameOID.COMMON_NAME, name),
        ]
    )
    builder = x509.CertificateBuilder(
        issuer.certificate.subject if issuer else subject,
        subject,
        key.public_key(),
        serial or x509.random_serial_number(),
        now - datetime.timedelta(hours=1),
        now + datetime.timedelta(days=days),
    ).add_extension(x509.BasicConstraints(ca, None), critical=True)
    if usage:
        oid = getattr(x509.ExtendedKeyUsageOID, usage)
        builder = builder.add_extension(x509.ExtendedKeyUsage([oid]), critical=False)
    return Issued(builder.sign(issuer.key if issuer else key, hashes.SHA256()), key, issuer)
