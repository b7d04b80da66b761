"""Who a certificate speaks for: a node, a client, a worker, an administrator, or a proxy.

Owns the names in certificates and what they mean. A certificate of the cluster's own authority
carries ``paxos://CLUSTER/ROLE/NAME``. The names in one of another authority are looked up in the
cluster file. Knows nothing of TLS. It guards one promise: a certificate speaks for one identity, or
for none.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Any

from paxos.core.acl import PROVED_BY, is_name

SCHEME = "paxos"
NAME_CHARS_MAX = 64

_NAME_MARKS = frozenset("._-@+")
_NODE = "node "


class Role(Enum):
    """What somebody may do in a cluster."""

    NODE = "node"
    CLIENT = "client"
    WORKER = "worker"
    ADMINISTRATOR = "administrator"
    PROXY = "proxy"
    """Stands in front of nodes: clients take it for them, nodes take it for a client."""


@dataclass(frozen=True, slots=True)
class Identity:
    """Whom a certificate speaks for.

    Attributes:
        role: What it is; None if the certificate does not count here.
        name: A node's id, or the name that it was given.
        ends: When the certificate ends, in seconds since 1970.
        fault: Why it does not count; empty if it does.
        token: The hash of the token that was shown in place of a certificate.
    """

    role: Role | None
    name: str
    ends: float
    fault: str = ""
    token: str = ""

    def __str__(self) -> str:
        return f"{self.role.value} {self.name}" if self.role else self.name

    @property
    def proved_name(self) -> str:
        """The name that rights are granted to: the same in each role. Empty if there is none.

        Behind that of who showed a token stands its hash: the rights say whether it counts.
        """
        if self.role is None:
            return ""
        if self.role is Role.NODE:
            return node_name(self.name)
        if self.token:
            return f"{self.name}{PROVED_BY}{self.token}"
        # Names that other authorities gave may be any text.
        return self.name if is_name(self.name) and not self.name.startswith(_NODE) else ""

    def is_node(self, node: int) -> bool:
        """Whether it is this node, and no other."""
        return self.role is Role.NODE and self.name == str(node)


def node_name(node: int | str) -> str:
    """Return the name that a node's rights are granted to."""
    return f"{_NODE}{node}"


def uri(cluster: str, role: Role, name: str) -> str:
    """Return the name that a certificate of the cluster's own authority carries."""
    return f"{SCHEME}://{cluster}/{role.value}/{name}"


def check_name(role: Role, name: str) -> str:
    """Return ``name`` if somebody of that role can be called so.

    Raises:
        ValueError: It cannot; the text says what is wanted.
    """
    if role is Role.NODE:
        if not (name.isascii() and name.isdecimal() and name[0] != "0"):
            raise ValueError(f"a node is named by its id, like 4, not {name!r}")
    elif not name or len(name) > NAME_CHARS_MAX or not all(map(_is_plain, name)):
        marks = " ".join(sorted(_NAME_MARKS))
        raise ValueError(
            f"{name!r} is no name: it must have 1 to {NAME_CHARS_MAX} letters, digits and {marks}"
        )
    return name


def _is_plain(character: str) -> bool:
    return character.isascii() and (character.isalnum() or character in _NAME_MARKS)


def parse_identity(text: str) -> tuple[Role, str]:
    """Return role and name of what a cluster file says, like ``node 3`` or ``client``.

    Raises:
        ValueError: It says something else; the text says what is wanted.
    """
    word, _, name = text.partition(" ")
    try:
        role = Role(word)
        return role, check_name(role, name) if name or role is Role.NODE else ""
    except (ValueError, IndexError) as error:
        raise ValueError(
            'write "node 3", or one of "client", "worker", "administrator" and "proxy"'
        ) from error


def identify(
    certificate: Mapping[str, Any],
    cluster: str,
    names: Mapping[str, str],
    revoked: Mapping[str, str],
) -> Identity:
    """Return whom a certificate speaks for; its ``fault`` says why it does not count here.

    Args:
        certificate: As ``ssl.SSLSocket.getpeercert`` tells it; its authority was checked.
        cluster: The cluster's id; empty for any.
        names: What names mean that another authority gave; one ``*`` in each stands for any text.
        revoked: Serial numbers of certificates that count no more.
    """
    ends = ssl.cert_time_to_seconds(certificate["notAfter"])
    carried = list(_names(certificate))
    found: dict[tuple[Role, str], None] = {}
    fault = ""
    for name in carried:
        if name.startswith(f"{SCHEME}://"):
            theirs, _, rest = name.removeprefix(f"{SCHEME}://").partition("/")
            word, _, own = rest.partition("/")
            if cluster and theirs != cluster:
                fault = f"its certificate is of cluster {theirs}, not of {cluster}"
            elif word in {role.value for role in Role}:
                found[Role(word), own] = None
        else:
            found |= dict.fromkeys(_mapped(name, names))
    called = carried[0] if carried else "somebody without a name"
    if serial(certificate) in revoked:
        return Identity(None, called, ends, "its certificate was revoked")
    if len(found) == 1:
        ((role, name),) = found
        return Identity(role, name, ends)
    if found:
        many = " and ".join(f"{role.value} {name}" for role, name in found)
        return Identity(
            None, called, ends, f"its certificate speaks for {many}: one must be enough"
        )
    fault = fault or (
        f"no name in its certificate ({', '.join(carried) or 'there is none'}) means anything here:"
        " [tls.names] in cluster.toml says what names mean"
    )
    return Identity(None, called, ends, fault)


def serial(certificate: Mapping[str, Any]) -> str:
    """Return the serial number in the form in which revoked ones are written."""
    return str(certificate["serialNumber"]).lower().lstrip("0")


def _names(certificate: Mapping[str, Any]) -> Iterator[str]:
    """The alternative names, or where there are none the common name."""
    alternative = certificate.get("subjectAltName", ())
    for _, name in alternative:
        yield str(name)
    if not alternative:
        for part in certificate.get("subject", ()):
            yield from (str(value) for key, value in part if key == "commonName")


def _mapped(name: str, names: Mapping[str, str]) -> Iterator[tuple[Role, str]]:
    for pattern, meaning in names.items():
        start, star, end = pattern.lower().partition("*")
        lower = name.lower()
        fits = lower.startswith(start) and lower.endswith(end) and len(lower) >= len(start + end)
        if fits if star else lower == start:
            role, own = parse_identity(meaning)
            yield role, own or name
