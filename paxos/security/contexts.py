"""TLS contexts loaded from credential files, and the self-test of a process's own certificate."""

from __future__ import annotations

import os
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from paxos.security.chain import parse_pem_certificates, peer_certificate
from paxos.security.errors import CredentialsInvalid
from paxos.security.secret import derive_authority, own_certificate
from paxos.security.server_proof import ALPN_PROTOCOL
from paxos.security.settings import CredentialFiles

_X509_ERR_EXPIRED = 10
"""OpenSSL's ``X509_V_ERR_CERT_HAS_EXPIRED``."""

_X509_ERR_INVALID_PURPOSE = 26
"""OpenSSL's ``X509_V_ERR_INVALID_PURPOSE``."""


class TrustStore(NamedTuple):
    """A TLS context, and the CA certificates that it trusts, in DER."""

    context: ssl.SSLContext
    certificates: tuple[bytes, ...]


class TlsContexts(NamedTuple):
    """The TLS contexts of a process, and its certificate as peers see it."""

    server: ssl.SSLContext
    client: ssl.SSLContext
    trusted: tuple[bytes, ...]
    certificate: Mapping[str, Any]
    certificate_der: bytes


def load_contexts(files: CredentialFiles) -> TlsContexts:
    """Load a process's certificate, and test it in each role that the process uses it for.

    Raises:
        CredentialsInvalid: A file is missing or invalid, or peers would reject the certificate.
    """
    server = load_trust_store(files, ssl.PROTOCOL_TLS_SERVER).context
    # Send no session tickets. TLS sessions are never resumed, and a ticket sent to a client that
    # has already closed its socket causes a connection reset.
    server.num_tickets = 0
    server.set_alpn_protocols([ALPN_PROTOCOL])
    client, trusted = load_trust_store(files, ssl.PROTOCOL_TLS_CLIENT)
    # A client's certificate need not be valid for a server, so the first test does not check that.
    unverified_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified_context.check_hostname = False
    unverified_context.verify_mode = ssl.CERT_NONE
    for context in (server, client, unverified_context):
        _load_certificate(context, files)
    server_side = _handshake_in_memory(files, unverified_context, server, "clientAuth")
    if files.listens:
        _handshake_in_memory(files, client, server, "serverAuth")
    der = server_side.getpeercert(binary_form=True) or b""
    return TlsContexts(server, client, trusted, peer_certificate(server_side), der)


def load_trust_store(files: CredentialFiles, protocol: int) -> TrustStore:
    """Return a TLS context that verifies the peer against the CAs, and has no certificate.

    Raises:
        CredentialsInvalid: The CA file is missing or invalid.
    """
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # Nodes are identified by the ID in their certificate, not by host name.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    # Allow trusting one intermediate CA without trusting everything under its root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if files.secrets:
        pem = b"".join(derive_authority(each).certificate for each in files.secrets)
        context.load_verify_locations(cadata=pem.decode())
        return TrustStore(context, parse_pem_certificates(pem))
    pem = _read(files.authority)
    try:
        trusted = parse_pem_certificates(pem)
        if files.authority == files.certificate and len(trusted) > 1:
            trusted = trusted[1:]  # a bundle, whose first certificate is the process's own
            context.load_verify_locations(cadata=b"".join(trusted))
        else:
            context.load_verify_locations(files.authority)
        return TrustStore(context, trusted)
    except (OSError, ValueError) as error:
        raise _pem_error(files.authority, "CA certificates", error) from error


def _load_certificate(context: ssl.SSLContext, files: CredentialFiles) -> None:
    if files.secrets:
        own = own_certificate(files.secrets[0], is_node=files.listens)
        with _memory_file(own.certificate) as certificate, _memory_file(own.key) as key:
            context.load_cert_chain(certificate, key)
        return
    try:
        context.load_cert_chain(files.certificate, files.key, password=_refuse_password)
    except OSError as error:
        raise _diagnose_load_error(files, error) from error


@contextmanager
def _memory_file(data: bytes) -> Iterator[str]:
    """Yield a path from which a few KB can be read once. The ssl module reads keys only by path."""
    if hasattr(os, "memfd_create"):
        reader = writer = os.memfd_create("paxos-tls")
    else:  # as on macOS. A pipe is second choice: a fork at this moment would keep it open
        reader, writer = os.pipe()
    try:
        with open(writer, "wb", closefd=writer != reader) as file:
            file.write(data)
        yield f"/dev/fd/{reader}"
    finally:
        os.close(reader)


def _diagnose_load_error(files: CredentialFiles, error: OSError) -> CredentialsInvalid:
    """Find the file that is wrong, because OpenSSL's error does not say."""
    key = files.key or files.certificate
    _read(files.certificate)
    _read(key)
    if getattr(error, "reason", None) == "KEY_VALUES_MISMATCH":
        return CredentialsInvalid(
            f"{key}: the private key does not match the certificate in {files.certificate}, which"
            " must come before any intermediate certificates"
        )
    if key == files.certificate:
        return _pem_error(key, "a certificate and its key", error)
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(files.certificate)
    except OSError:
        return _pem_error(files.certificate, "a certificate", error)
    return _pem_error(key, "a private key", error)


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise CredentialsInvalid(
            f"{path}: cannot be read ({error.strerror}); check the path in the TLS options, or in"
            " [tls] in cluster.toml, or create a certificate with `paxos cert issue`"
        ) from error


def _pem_error(path: Path, expected: str, error: Exception) -> CredentialsInvalid:
    reason = getattr(error, "reason", None) or error
    return CredentialsInvalid(f"{path}: does not contain {expected} in PEM format ({reason})")


def _refuse_password() -> str:
    raise CredentialsInvalid(
        "password-protected private keys are not supported: store the key without a password, on"
        " an encrypted disk"
    )


def _renewal_hint(files: CredentialFiles, context: ssl.SSLContext) -> str:
    """Advise on an expired chain. OpenSSL's error does not say which certificate has expired."""
    fix_hint = (
        "run `paxos cert renew` on the host with the CA key, or ask your own CA for a new one"
    )
    for ca in context.get_ca_certs():
        if ssl.cert_time_to_seconds(str(ca["notAfter"])) < time.time():
            return f"a CA in {files.authority} expired on {ca['notAfter']}; {fix_hint}"
    return fix_hint


def _handshake_in_memory(
    files: CredentialFiles, client: ssl.SSLContext, server: ssl.SSLContext, usage: str
) -> ssl.SSLObject:
    """Run a handshake in memory, and return the server's side of it."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client_side = client.wrap_bio(to_client, to_server)
    server_side = server.wrap_bio(to_server, to_client, server_side=True)
    try:
        for side in (client_side, server_side, client_side, server_side):
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
    except ssl.SSLCertVerificationError as error:
        hint = f"the trusted CAs are in {files.authority}"
        if error.verify_code == _X509_ERR_INVALID_PURPOSE:
            hint = f"the extended key usage of the certificate and its CAs must allow {usage}"
        elif error.verify_code == _X509_ERR_EXPIRED:
            hint = _renewal_hint(files, server)
        raise CredentialsInvalid(
            f"{files.certificate}: peers would reject this certificate: {error.verify_message};"
            f" {hint}"
        ) from error
    except ssl.SSLError as error:
        raise CredentialsInvalid(
            f"{files.certificate}: a TLS 1.3 handshake with this certificate fails: {error.reason}"
        ) from error
    return server_side
