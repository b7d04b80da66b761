"""Test certificates, generated on demand so that no stored one can expire."""

from __future__ import annotations

from pathlib import Path

from paxos.net.peer_identity import Role
from paxos.security.credentials import Credentials
from paxos.security.settings import CredentialFiles

CLUSTER = "ab" * 16


class Certificates:
    """A CA, and the files of the certificates that it issues."""

    def __init__(self, directory: Path, cluster: str = CLUSTER) -> None:
        from paxos.security import certificates

        self.making = certificates
        self.directory = directory
        self.cluster = cluster
        self.authority = certificates.make_authority(cluster)
        self.authority_file = directory / f"authority-{self.authority.serial}.pem"
        self.authority_file.write_bytes(self.authority.certificate)
        self.revoked = directory / f"revoked-{self.authority.serial}.txt"
        self.revoked.touch()

    def issue(self, role: Role, name: str, days: float = 30, cluster: str = "") -> Path:
        """Write a certificate and its key to one file, as nodes and clients have them."""
        made = self.making.issue(*self.authority[:2], cluster or self.cluster, role, name, days)
        path = self.directory / f"{made.serial}.pem"
        path.write_bytes(made.certificate + made.key)
        return path

    def credentials(self, role: Role = Role.NODE, name: str = "1") -> Credentials:
        return Credentials(self.files(self.issue(role, name)))

    def files(self, certificate: Path) -> CredentialFiles:
        return CredentialFiles(
            certificate, self.authority_file, revoked=self.revoked, cluster=self.cluster
        )
