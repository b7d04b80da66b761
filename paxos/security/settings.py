"""The table ``[tls]`` of a cluster file: where certificates are, and what their names mean.

Owns the meaning of its keys. Reads no certificate.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

from paxos.core.errors import ConfigurationInvalid
from paxos.net.peer_identity import parse_identity

KEYS: Mapping[str, str] = {
    "authority": "file: certificates of the authorities whose word counts; all others are refused",
    "node_certificate": "file: what a node shows, with its key; {node} stands for the node's id",
    "node_key": "file: the key of a node, if it is not in the same file; {node} as above",
    "certificate": "file: what programs and commands show that read this file, with its key",
    "key": "file: its key, if it is not in the same file",
    "revoked": "file: serial numbers of certificates that count no more, one a line",
    "plain": "true while a plain cluster is upgraded: connections without encryption count too",
    "names": 'names in certificates of another authority: {"db1.example.com" = "node 1"}',
}
"""Every key of the table; the files are in PEM form, and relative to the cluster file."""

NODE = "{node}"


class CredentialsInvalid(ConfigurationInvalid):
    """Certificates that cannot be used; the text names the file and says what to do."""


@dataclass(frozen=True, slots=True)
class CredentialFiles:
    """Where a process finds its own certificate, and what it needs to judge others.

    Attributes:
        certificate: PEM: its certificate, and those between it and the authority.
        authority: PEM: the certificates of the authorities whose word counts.
        key: PEM: the private key, if it is not in the file of the certificate.
        revoked: A serial number in hex at the beginning of each line; anything may follow it.
        cluster: The cluster's id; empty for any.
        names: What the names mean that another authority gave; see ``identity.identify``.
        plain: Whether connections without encryption are let in, too.
    """

    certificate: Path
    authority: Path
    key: Path | None = None
    revoked: Path | None = None
    cluster: str = ""
    names: Mapping[str, str] = field(default_factory=dict)
    plain: bool = False


@dataclass(frozen=True, slots=True)
class TlsSettings:
    """What ``[tls]`` says; see ``KEYS``. Empty where it says nothing."""

    authority: str
    node_certificate: str = ""
    node_key: str = ""
    certificate: str = ""
    key: str = ""
    revoked: str = ""
    plain: bool = False
    names: Mapping[str, str] = field(default_factory=dict)

    def files(
        self, path: Path, cluster: str, node: int | None, *, shows_token: bool = False
    ) -> CredentialFiles:
        """Return where the certificates are of a node, or of a client if ``node`` is None.

        Args:
            path: The cluster file.
            cluster: Its cluster.
            node: Which node.
            shows_token: A client needs no certificate then.

        Raises:
            CredentialsInvalid: None is named.
        """

        def found(name: str) -> Path | None:
            return path.parent / name.replace(NODE, str(node)) if name else None

        which = "certificate" if node is None else "node_certificate"
        certificate = found(getattr(self, which))
        if certificate is None and not shows_token:
            raise CredentialsInvalid(f"{path}: [tls]: key {which!r} is missing: name a file")
        return CredentialFiles(
            certificate or path,
            path.parent / self.authority,
            found(self.key if node is None else self.node_key),
            found(self.revoked),
            cluster,
            self.names,
            self.plain,
        )


def read_settings(values: Mapping[str, Any]) -> TlsSettings:
    """Check what a cluster file says.

    Raises:
        ValueError: It cannot be used; the text names the key.
    """
    for key, value in values.items():
        if key not in KEYS:
            raise ValueError(f"unknown key {key!r}; known are: {', '.join(KEYS)}")
        if key == "plain" and not isinstance(value, bool):
            raise ValueError(f"key {key!r} is {value!r}; it must be true or false")
        if key not in ("names", "plain") and (not isinstance(value, str) or not value):
            raise ValueError(f"key {key!r} is {value!r}; it must name a file")
    if "authority" not in values:
        raise ValueError("key 'authority' is missing: without it anybody's certificate would do")
    names = values.get("names", {})
    if not isinstance(names, dict):
        raise ValueError("key 'names' must be a table: write [tls.names] on a line of its own")
    for name, meaning in names.items():
        if name.count("*") > 1 or not name.strip("*"):
            raise ValueError(f"name {name!r}: it may have one *, beside other characters")
        try:
            parse_identity(meaning if isinstance(meaning, str) else "")
        except ValueError as error:
            raise ValueError(f"name {name!r} is {meaning!r}; {error}") from error
    return TlsSettings(**values)


def said(settings: TlsSettings) -> dict[str, Any]:
    """Return the keys that say something, the table of names last."""
    found = {each.name: getattr(settings, each.name) for each in fields(settings)}
    return {key: value for key, value in found.items() if value}
