"""The authority of one cluster, as files beside its cluster file.

Owns the directory ``tls``: the authority's certificate and key, what it issued, and which of that
counts no more. A certificate and its key share a file, so that both change at once. Whoever has
``authority.key`` can join as any node: only ``paxos cert`` reads it, and no node needs it.
"""

from __future__ import annotations

import calendar
import os
import shutil
import time
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path

from paxos.core.errors import PaxosError
from paxos.input.text import read_text
from paxos.net.peer_identity import Role, check_name
from paxos.security import certificates
from paxos.security.revocation import read_revoked
from paxos.security.settings import NODE, TlsSettings
from paxos.storage.disk import rename_durably, sync_written

DIRECTORY = "tls"
ADMINISTRATOR = "admin"
"""The name of the first administrator."""

_AUTHORITY = "authority.pem"
_AUTHORITY_KEY = "authority.key"
_ISSUED = "issued.txt"
_REVOKED = "revoked.txt"
_TIME = "%Y-%m-%dT%H:%M:%SZ"


class AuthorityRefused(PaxosError):
    """It cannot be done; ``advice`` says what can."""

    def __init__(self, reason: str, advice: str) -> None:
        super().__init__(reason)
        self.advice = advice


@dataclass(frozen=True, slots=True)
class Issued:
    """A certificate that was issued.

    Attributes:
        role: What it speaks for.
        name: Who that is.
        serial: Its number, in hex.
        ends: In seconds since 1970.
        revoked: Whether it counts no more.
    """

    role: Role
    name: str
    serial: str
    ends: float
    revoked: bool

    def __str__(self) -> str:
        return f"{self.role.value} {self.name}"


def settings_for(role: Role, name: str) -> TlsSettings:
    """Return what ``[tls]`` says in a cluster file that is for this one.

    Args:
        role: Who uses the file for commands and programs.
        name: The same.
    """
    return TlsSettings(
        authority=f"{DIRECTORY}/{_AUTHORITY}",
        node_certificate=f"{DIRECTORY}/{_file_name(Role.NODE, NODE)}",
        certificate=f"{DIRECTORY}/{_file_name(role, name)}",
        revoked=f"{DIRECTORY}/{_REVOKED}",
    )


def _file_name(role: Role, name: str) -> str:
    return f"{role.value}-{name}.pem"


FIRST_SETTINGS = settings_for(Role.ADMINISTRATOR, ADMINISTRATOR)
"""``[tls]`` in the file of a new cluster."""


UPGRADE_SETTINGS = replace(FIRST_SETTINGS, plain=True)
"""The same in that of a cluster that runs without encryption."""


class Authority:
    """The authority of a cluster.

    Args:
        directory: That of the cluster file.
        cluster: The cluster's id.
    """

    def __init__(self, directory: Path, cluster: str) -> None:
        self.directory = directory / DIRECTORY
        self._cluster = cluster

    def found(self, nodes: Iterable[int]) -> None:
        """Make the authority, a certificate for each node, and one for the first administrator.

        Raises:
            MakingUnavailable: The package that makes certificates is missing.
            OSError: A file could not be written. Some may be there.
        """
        made = certificates.make_authority(self._cluster)
        self.directory.mkdir()
        _write(self.directory / _AUTHORITY_KEY, made.key)
        _write(self.directory / _AUTHORITY, made.certificate)
        _write(
            self.directory / _REVOKED,
            b"# Certificates that count no more: `paxos cert revoke` adds them. Every node reads"
            b" its own copy.\n",
        )
        for node in nodes:
            self.issue(Role.NODE, str(node))
        self.issue(Role.ADMINISTRATOR, ADMINISTRATOR)

    @property
    def can_issue(self) -> bool:
        """Whether the authority's key is here."""
        return (self.directory / _AUTHORITY_KEY).exists()

    def require_key(self) -> None:
        """Refuse to go on where nothing can be issued.

        Raises:
            AuthorityRefused: The authority's key is not here.
        """
        if not self.can_issue:
            raise AuthorityRefused(
                f"{self.directory / _AUTHORITY_KEY}: the key of the authority is not here",
                "Run this where `paxos init --secure` ran, or where you keep that file. Where a"
                " company's authority makes the certificates, ask that.",
            )

    @property
    def revoked(self) -> Path:
        """Where it is written which certificates count no more."""
        return self.directory / _REVOKED

    def path(self, role: Role, name: str, directory: Path | None = None) -> Path:
        """Return where a certificate is, here or in the directory of another cluster file."""
        return (directory / DIRECTORY if directory else self.directory) / _file_name(role, name)

    def issue(
        self, role: Role, name: str, days: float = certificates.DAYS, directory: Path | None = None
    ) -> Issued:
        """Make a certificate and its key, in place of one that is there for the same.

        Args:
            role: What it is to speak for.
            name: Who that is.
            days: How long it counts.
            directory: Of another cluster file, for whom it is made; None for this one.

        Raises:
            AuthorityRefused: The authority's key is not here.
            MakingUnavailable: The package that makes certificates is missing.
            ValueError: Nobody can be called so.
            OSError: A file could not be read or written.
        """
        check_name(role, name)
        self.require_key()
        authority = (self.directory / _AUTHORITY).read_bytes()
        key = (self.directory / _AUTHORITY_KEY).read_bytes()
        made = certificates.issue(authority, key, self._cluster, role, name, days)
        ends = time.strftime(_TIME, time.gmtime(made.ends))
        # First the register: what is not in it could not be revoked.
        _append(self.directory / _ISSUED, f"{made.serial} {ends} {role.value} {name}\n")
        _write(self.path(role, name, directory), made.certificate + made.key)
        return Issued(role, name, made.serial, made.ends, revoked=False)

    def issued(self) -> list[Issued]:
        """Return all certificates that were ever issued here, in that order.

        Raises:
            AuthorityRefused: There is no register here.
            CredentialsInvalid: The file of revoked ones cannot be used.
            OSError: It could not be read.
        """
        try:
            lines = (self.directory / _ISSUED).read_text(encoding="ascii").splitlines()
        except FileNotFoundError as error:
            raise AuthorityRefused(
                f"{self.directory / _ISSUED}: nobody issued certificates here",
                "Run this where `paxos init --secure` ran.",
            ) from error
        revoked = read_revoked(self.revoked)
        found = []
        for line in lines:
            serial, ends, role, name = line.split(" ")
            moment = calendar.timegm(time.strptime(ends, _TIME))
            found.append(Issued(Role(role), name, serial, moment, serial in revoked))
        return found

    def revoke(self, role: Role, name: str) -> list[Issued]:
        """Let no certificate count any more that was issued for this one; return those that did.

        Raises:
            AuthorityRefused, OSError: As ``issued``.
        """
        now = time.time()
        found = [
            each
            for each in self.issued()
            if (each.role, each.name) == (role, name) and not each.revoked and each.ends > now
        ]
        text = "".join(f"{each.serial} {each}\n" for each in found)
        if text:
            self._make_plain()
            _append(self.revoked, text)
        return found

    def _make_plain(self) -> None:
        """Make of what an editor saved a file that lines in UTF-8 can be added to."""
        plain = (read_text(self.revoked).removesuffix("\n") + "\n").encode()
        if plain != self.revoked.read_bytes():
            mode = self.revoked.stat().st_mode
            _write(self.revoked, plain)
            self.revoked.chmod(mode)

    def equip(self, settings: TlsSettings, directory: Path) -> None:
        """Put beside another cluster file what its ``[tls]`` names and all share.

        Raises:
            OSError: A file could not be read or written.
        """
        for each in _named(settings):
            target = directory / each
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(self.directory.parent / each, target)


def unequip(settings: TlsSettings, directory: Path) -> None:
    """Delete what ``equip`` put into a directory."""
    for each in _named(settings):
        first = directory / each.parts[0]
        if first.is_dir():
            shutil.rmtree(first, ignore_errors=True)
        else:
            first.unlink(missing_ok=True)


def _named(settings: TlsSettings) -> list[Path]:
    """The files that all share; those with a place of their own on each machine are left out."""
    named = (Path(each) for each in (settings.authority, settings.revoked) if each)
    return [each for each in named if not each.is_absolute() and ".." not in each.parts]


def joining(settings: TlsSettings, node: int) -> TlsSettings:
    """Return what ``[tls]`` says in the file of a node that joins.

    Commands on its machine show the node's own certificate: an administrator's stays at home.
    """
    own = settings.node_certificate.replace(NODE, str(node))
    return replace(settings, certificate=own, key=settings.node_key.replace(NODE, str(node)))


def _write(path: Path, data: bytes) -> None:
    """Write a file that only its owner may read: durable, and whole at any moment."""
    beside = path.with_name(f".{path.name}.tmp")
    beside.unlink(missing_ok=True)
    with open(os.open(beside, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(data)
        sync_written(file)
    rename_durably(beside, path)


def _append(path: Path, text: str) -> None:
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as file:
        file.write(text.encode())
        sync_written(file)
