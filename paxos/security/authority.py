"""A cluster's certificate authority (CA), stored in the ``tls`` directory by the cluster file.

The directory holds the CA's certificate and key, a register of issued certificates, and the
revocation list. Each issued certificate shares a file with its key, so that both are replaced
atomically. A *bundle* also includes the CA's certificate, so that it is the only file to copy.

Anyone who has ``authority.key`` can impersonate any node. It is needed only to issue certificates,
never to run a node.
"""

from __future__ import annotations

import calendar
import os
import shutil
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from paxos.core.errors import PaxosError
from paxos.input.text import read_text
from paxos.net.peer_identity import WILDCARD_ID, Role, check_name
from paxos.security import certificates
from paxos.security.credentials import format_date
from paxos.security.revocation import read_revocation_list
from paxos.security.secret import ADMIN_NAME
from paxos.security.settings import NODE_PLACEHOLDER, TlsSettings
from paxos.storage.disk import (
    PRIVATE_MODE,
    TEMPORARY_SUFFIX,
    flush_and_fsync,
    write_atomically,
)

TLS_DIRECTORY = "tls"
INITIAL_ADMIN_NAME = ADMIN_NAME
"""The name of the first administrator."""

_CA_CERT_FILE = "authority.pem"
_CA_KEY_FILE = "authority.key"
_ISSUED_LIST_FILE = "issued.txt"
_REVOCATION_LIST_FILE = "revoked.txt"
_TIMESTAMP_FORMAT = "%Y-%m-%dT%H:%M:%SZ"


class AuthorityRefused(PaxosError):
    """A CA operation is not possible here. ``advice`` suggests a fix."""

    def __init__(self, reason: str, advice: str) -> None:
        super().__init__(reason)
        self.advice = advice


@dataclass(frozen=True, slots=True)
class IssuedCertificate:
    """An issued certificate.

    Attributes:
        role: The role of its identity.
        name: The name of its identity.
        serial: Its serial number, in hex.
        expires_at: When it expires, in seconds since the Unix epoch.
        revoked: Whether it was revoked.
    """

    role: Role
    name: str
    serial: str
    expires_at: float
    revoked: bool

    def __str__(self) -> str:
        return f"{self.role.value} {self.name}"


def make_tls_settings(role: Role, name: str) -> TlsSettings:
    """Return the ``[tls]`` table for the cluster file of one identity.

    Args:
        role: The role that commands and applications authenticate with.
        name: The name that they authenticate with.
    """
    return TlsSettings(
        authority=f"{TLS_DIRECTORY}/{_CA_CERT_FILE}",
        node_certificate=f"{TLS_DIRECTORY}/{_file_name(Role.NODE, NODE_PLACEHOLDER)}",
        certificate=f"{TLS_DIRECTORY}/{_file_name(role, name)}",
        revoked=f"{TLS_DIRECTORY}/{_REVOCATION_LIST_FILE}",
    )


def _file_name(role: Role, name: str) -> str:
    return f"{role.value}-{name}.pem"


INITIAL_SETTINGS = make_tls_settings(Role.ADMINISTRATOR, INITIAL_ADMIN_NAME)
"""The ``[tls]`` table of a new cluster."""


TLS_MIGRATION_SETTINGS = replace(INITIAL_SETTINGS, plain=True)
"""The ``[tls]`` table of a running plaintext cluster that is migrating to TLS."""


class Authority:
    """The certificate authority of a cluster.

    Args:
        directory: The directory that contains the cluster file.
        cluster: The cluster ID, or ``WILDCARD_ID`` for a shared CA, whose directory has no cluster
            file.
    """

    def __init__(self, directory: Path, cluster: str) -> None:
        self.directory = directory / TLS_DIRECTORY
        self._cluster = cluster

    def create(self, nodes: Iterable[int | str]) -> None:
        """Create the CA, and issue certificates for each node and the first administrator.

        Raises:
            OSError: A file could not be written. Files written before it remain.
        """
        pair = certificates.make_authority(self._cluster)
        self.directory.mkdir(parents=True)
        _write(self.directory / _CA_KEY_FILE, pair.key)
        _write(self.directory / _CA_CERT_FILE, pair.certificate)
        _write(
            self.directory / _REVOCATION_LIST_FILE,
            b"# Revoked certificates, added by `paxos cert revoke`. Every node reads its own"
            b" copy.\n",
        )
        for node in nodes:
            self.issue(Role.NODE, str(node))
        self.issue(Role.ADMINISTRATOR, INITIAL_ADMIN_NAME)

    @property
    def can_issue(self) -> bool:
        """Whether the CA's private key is present."""
        return (self.directory / _CA_KEY_FILE).exists()

    def require_key(self) -> None:
        """Check that certificates can be issued from this directory.

        Raises:
            AuthorityRefused: The CA's private key is missing.
        """
        if not self.can_issue:
            raise AuthorityRefused(
                f"{self.directory / _CA_KEY_FILE}: the CA's private key is missing",
                "Run this where the CA was created, or where you keep that file. If you use"
                " an external CA, request the certificate from that CA.",
            )

    @property
    def certificate(self) -> Path:
        """The path of the CA's certificate."""
        return self.directory / _CA_CERT_FILE

    def expiry(self) -> float:
        """Return when the CA's certificate expires, in seconds since the Unix epoch."""
        return certificates.read_expiry(self.certificate.read_bytes())

    def require_valid(self) -> None:
        """Check that a certificate that is issued now would be usable.

        Raises:
            AuthorityRefused: The CA's private key is missing, or its certificate has expired.
        """
        self.require_key()
        if (expires_at := self.expiry()) <= time.time():
            raise AuthorityRefused(
                f"{self.certificate}: the CA's certificate expired on {format_date(expires_at)}",
                "Run `paxos cert renew` first, which also renews the CA.",
            )

    def renew_ca(self) -> None:
        """Renew the CA's certificate. The certificates that it has issued stay valid.

        Raises:
            AuthorityRefused: The CA's private key is missing, or did not sign its certificate.
            OSError: A file could not be read or written.
        """
        self.require_key()
        key = self.directory / _CA_KEY_FILE
        try:
            renewed = certificates.renew_ca_certificate(
                self.certificate.read_bytes(), key.read_bytes()
            )
        except ValueError as error:
            raise AuthorityRefused(
                f"{self.certificate} expires on {format_date(self.expiry())}, and cannot be"
                " renewed:"
                f" {error}",
                f"Restore the matching {key}, or ask the CA's issuer for a new certificate.",
            ) from error
        _update_ca_file(self.certificate, renewed)

    @property
    def revoked(self) -> Path:
        """The path of the revocation list."""
        return self.directory / _REVOCATION_LIST_FILE

    def path(self, role: Role, name: str, directory: Path | None = None) -> Path:
        """Return the path of an identity's certificate.

        If ``directory`` is given, the path is for the cluster file in that directory.
        """
        return (directory / TLS_DIRECTORY if directory else self.directory) / _file_name(role, name)

    def issue(
        self,
        role: Role,
        name: str,
        days: float = certificates.DEFAULT_VALIDITY_DAYS,
        directory: Path | None = None,
        hosts: Sequence[str] = (),
    ) -> IssuedCertificate:
        """Issue a certificate and key, replacing any existing file for the same identity.

        Args:
            role: The role of the identity.
            name: The name of the identity.
            days: The validity period.
            directory: The directory of another cluster file to write to, or None for this one.
            hosts: A gateway's DNS names and IP addresses. The default is those in the file that is
                replaced, or else the loopback addresses.

        Raises:
            AuthorityRefused: The CA's private key is missing, or its certificate has expired.
            ValueError: The name or a host is invalid.
            OSError: A file could not be read or written.
        """
        check_name(role, name)
        self.require_valid()
        authority = self.certificate.read_bytes()
        key = (self.directory / _CA_KEY_FILE).read_bytes()
        path = self.path(role, name, directory)
        if role is Role.GATEWAY and not hosts:
            hosts = certificates.LOOPBACK_HOSTS
            if path.exists():
                hosts = certificates.read_san_hosts(path.read_bytes())
        pair = certificates.issue(authority, key, self._cluster, role, name, days, hosts)
        expires_at = time.strftime(_TIMESTAMP_FORMAT, time.gmtime(pair.expires_at))
        # Write the register first, because only registered certificates can be revoked.
        _append(
            self.directory / _ISSUED_LIST_FILE, f"{pair.serial} {expires_at} {role.value} {name}\n"
        )
        _update_ca_file(path.with_name(_CA_CERT_FILE), authority)
        include_ca_certificate = self._cluster == WILDCARD_ID or (role, name) == (
            Role.NODE,
            WILDCARD_ID,
        )
        write_bundle(path, pair, authority if include_ca_certificate else b"")
        return IssuedCertificate(role, name, pair.serial, pair.expires_at, revoked=False)

    def list_issued(self) -> list[IssuedCertificate]:
        """Return all certificates that this CA has issued, oldest first.

        Raises:
            AuthorityRefused: The register does not exist.
            CredentialsInvalid: The revocation list is invalid.
            OSError: The register could not be read.
        """
        try:
            lines = (self.directory / _ISSUED_LIST_FILE).read_text(encoding="ascii").splitlines()
        except FileNotFoundError as error:
            raise AuthorityRefused(
                f"{self.directory / _ISSUED_LIST_FILE}: no certificates were issued here",
                "Run this where the CA was created, or create one with `paxos cert init`.",
            ) from error
        revoked = read_revocation_list(self.revoked)
        records = []
        for line in lines:
            serial, expires_at, role, name = line.split(" ")
            timestamp = calendar.timegm(time.strptime(expires_at, _TIMESTAMP_FORMAT))
            records.append(
                IssuedCertificate(Role(role), name, serial, timestamp, serial in revoked)
            )
        return records

    def revoke(self, role: Role, name: str) -> list[IssuedCertificate]:
        """Revoke all valid certificates of an identity, and return them.

        Raises:
            AuthorityRefused: The register does not exist.
            OSError: A file could not be read or written.
        """
        now = time.time()
        matches = [
            each
            for each in self.list_issued()
            if (each.role, each.name) == (role, name) and not each.revoked and each.expires_at > now
        ]
        text = "".join(f"{each.serial} {each}\n" for each in matches)
        if text:
            self._normalize_revocation_list()
            _append(self.revoked, text)
        return matches

    def _normalize_revocation_list(self) -> None:
        """Convert the revocation list to UTF-8 with a final newline, so lines can be appended."""
        normalized = (read_text(self.revoked).removesuffix("\n") + "\n").encode()
        _write_if_changed(self.revoked, normalized)

    def copy_trust_files(self, settings: TlsSettings, directory: Path) -> None:
        """Copy the CA certificate and the revocation list to another cluster file's directory.

        Raises:
            OSError: A file could not be read or written.
        """
        for each in _trust_files(settings):
            target = directory / each
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(self.directory.parent / each, target)


def write_bundle(path: Path, pair: certificates.CertificateAndKey, trusted: bytes) -> None:
    """Replace a private file with a certificate, its key, and the certificates of trusted CAs."""
    _write(path, pair.certificate + pair.key + trusted)


def remove_trust_files(settings: TlsSettings, directory: Path) -> None:
    """Delete the files that ``copy_trust_files`` copied to a directory."""
    for each in _trust_files(settings):
        first = directory / each.parts[0]
        if first.is_dir():
            shutil.rmtree(first, ignore_errors=True)
        else:
            first.unlink(missing_ok=True)


def _trust_files(settings: TlsSettings) -> list[Path]:
    """Return the paths of the CA certificate and the revocation list.

    Paths outside the cluster file's directory are omitted.
    """
    paths = (Path(each) for each in (settings.authority, settings.revoked) if each)
    return [each for each in paths if not each.is_absolute() and ".." not in each.parts]


def joining_node_settings(settings: TlsSettings, node: int) -> TlsSettings:
    """Return the ``[tls]`` table for the cluster file of a joining node.

    Commands on that machine use the node's certificate, so the administrator's is not copied.
    """
    node_certificate = settings.node_certificate.replace(NODE_PLACEHOLDER, str(node))
    return replace(
        settings,
        certificate=node_certificate,
        key=settings.node_key.replace(NODE_PLACEHOLDER, str(node)),
    )


def _update_ca_file(path: Path, authority: bytes) -> None:
    """Put the CA's current certificate into a CA file that has an older one."""
    if path.exists():
        _write_if_changed(path, certificates.replace_ca_certificate(path.read_bytes(), authority))


def _write_if_changed(path: Path, data: bytes) -> None:
    """Replace a file's contents if they differ, and keep its mode."""
    if data != path.read_bytes():
        _write(path, data, path.stat().st_mode)


def _write(path: Path, data: bytes, mode: int = PRIVATE_MODE) -> None:
    # The temporary name is hidden, so that `cp tls/*` never copies a key that a crash has left.
    write_atomically(path, [data], mode=mode, temp_name=f".{path.name}{TEMPORARY_SUFFIX}")


def _append(path: Path, text: str) -> None:
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as file:
        file.write(text.encode())
        flush_and_fsync(file)
