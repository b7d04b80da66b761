"""Mapping of an authenticated certificate to an identity: a role and a name.

A certificate from the cluster's own certificate authority (CA) carries the URI
``paxos://CLUSTER/ROLE/NAME``. Names from an external CA are mapped by ``[tls.names]`` in the
cluster file. Invariant: a certificate maps to exactly one identity, or is rejected.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Any

from paxos.core.acl import NAME_HASH_SEPARATOR, NODE_PREFIX, ROLE, THROUGH, is_name

SCHEME = "paxos"
NAME_CHARS_MAX = 64

WILDCARD_ID = "any"
"""In place of a node ID or a cluster ID, which are not known before a cluster forms by itself.

Nodes trust each other anyway, and the handshake still checks their IDs and incarnations.
"""

_NAME_PUNCTUATION = frozenset("._-@+")
_match_ip_pattern = re.compile(r"[0-9*]+(\.[0-9*]*)+|[0-9a-f*]*(:[0-9a-f*]*)+", re.I).fullmatch
_COMMON_NAME = "commonName"


class Role(Enum):
    """The role of an identity in a cluster."""

    NODE = "node"
    CLIENT = "client"
    WORKER = "worker"
    ADMINISTRATOR = "administrator"
    PROXY = "proxy"
    """A reverse proxy in front of nodes. To clients it acts as a node, and to nodes as a client."""
    GATEWAY = "gateway"
    """An etcd gateway. It is a client that may name a caller; see ``security.impersonation``."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity of a certificate or token.

    Attributes:
        role: The role, or None if the certificate is not accepted.
        name: A node's ID or ``WILDCARD_ID``, or the name that was assigned.
        ends: When the first certificate in its chain expires, in seconds since the Unix epoch.
        fault: Why the certificate is not accepted, or empty if it is.
        token: The hash of the token, if one was presented instead of a certificate.
        expiring_ca: The name of the CA whose certificate expires at ``ends``, if any.
        gateway: The name of the gateway that impersonates this identity, if any.
    """

    role: Role | None
    name: str
    ends: float
    fault: str = ""
    token: str = ""
    expiring_ca: str = ""
    gateway: str = ""

    def __str__(self) -> str:
        return f"{self.role.value} {self.name}" if self.role else self.name

    @property
    def proved_name(self) -> str:
        """The name that ACL grants refer to, or empty if there is none.

        Only a node's name includes its role. If the client presented a token, the token's hash is
        appended, so that the ACL can check whether the token is still valid. The name of a gateway
        is appended for the same reason.
        """
        if self.role is None:
            return ""
        if self.role is Role.NODE:
            return node_name(self.name)
        if self.token:
            return f"{self.name}{NAME_HASH_SEPARATOR}{self.token}"
        if not is_client_name(self.name):
            return ""
        return f"{self.name}{THROUGH}{self.gateway}" if self.gateway else self.name

    @property
    def has_admin_role(self) -> bool:
        """Whether this identity may administer a cluster that has no ACL."""
        return self.role in (Role.ADMINISTRATOR, Role.NODE)

    def is_node(self, node: int) -> bool:
        """Return whether this identity may act as ``node``."""
        return self.role is Role.NODE and self.name in (str(node), WILDCARD_ID)


def is_client_name(name: str) -> bool:
    """Whether a client may have this name. An external CA or a gateway could imitate a role."""
    return is_name(name) and not name.startswith((NODE_PREFIX, ROLE))


def node_name(node: int | str) -> str:
    """Return a node's name in ACL grants."""
    return f"{NODE_PREFIX}{node}"


def identity_uri(cluster: str, role: Role, name: str) -> str:
    """Return the URI that identifies a certificate from the cluster's own CA."""
    return f"{SCHEME}://{cluster}/{role.value}/{name}"


def check_name(role: Role, name: str) -> str:
    """Validate ``name`` for a role, and return it.

    Raises:
        ValueError: The name is invalid.
    """
    if role is Role.NODE:
        if name != WILDCARD_ID and not (name.isascii() and name.isdecimal() and name[0] != "0"):
            raise ValueError(f"a node is named by its id, like 4, or {WILDCARD_ID}, not {name!r}")
    elif not name or len(name) > NAME_CHARS_MAX or not all(map(_is_name_char, name)):
        punctuation = " ".join(sorted(_NAME_PUNCTUATION))
        raise ValueError(
            f"{name!r} is not a valid name: use 1 to {NAME_CHARS_MAX} letters, digits and"
            f" {punctuation}"
        )
    return name


def _is_name_char(character: str) -> bool:
    return character.isascii() and (character.isalnum() or character in _NAME_PUNCTUATION)


def parse_identity(text: str) -> tuple[Role, str]:
    """Parse an identity in a cluster file, such as ``node 3`` or ``client``, into role and name.

    Raises:
        ValueError: The text is not a valid identity.
    """
    role_name, _, name = text.partition(" ")
    try:
        role = Role(role_name)
        return role, check_name(role, name) if name or role is Role.NODE else ""
    except (ValueError, IndexError) as error:
        raise ValueError(
            'write "node 3", "node any", or one of "client", "worker", "administrator", "proxy" and'
            ' "gateway"'
        ) from error


def identify(certificate: Mapping[str, Any], cluster: str, names: Mapping[str, str]) -> Identity:
    """Return the identity that a certificate names. Its ``fault`` is set unless there is just one.

    Args:
        certificate: An already verified certificate, from ``ssl.SSLSocket.getpeercert``.
        cluster: The cluster ID, or empty to accept any cluster.
        names: Maps names from an external CA to identities. A key may have one ``*`` wildcard.
    """
    expires_at = ssl.cert_time_to_seconds(certificate["notAfter"])
    cert_names = list(_certificate_names(certificate))
    identities: dict[tuple[Role, str], None] = {}
    error = ""
    for kind, name in cert_names:
        if kind == "URI" and name.startswith(f"{SCHEME}://"):
            cert_cluster, _, rest = name.removeprefix(f"{SCHEME}://").partition("/")
            role_name, _, identity_name = rest.partition("/")
            if cluster and cert_cluster not in (cluster, WILDCARD_ID):
                error = f"its certificate belongs to cluster {cert_cluster}, not {cluster}"
            elif role_name in {role.value for role in Role}:
                identities[Role(role_name), identity_name] = None
        else:
            identities |= dict.fromkeys(_identities_for_name(kind, name, names))
    display_name = cert_names[0][1] if cert_names else "unnamed peer"
    if len(identities) == 1:
        ((role, name),) = identities
        return Identity(role, name, expires_at)
    if identities:
        identities_text = " and ".join(f"{role.value} {name}" for role, name in identities)
        return Identity(
            None,
            display_name,
            expires_at,
            f"its certificate maps to {identities_text}; only one identity is allowed",
        )
    names_text = ", ".join(name for _, name in cert_names) or "there is none"
    error = error or (
        f"no name in its certificate ({names_text}) maps to an identity:"
        " add one to [tls.names] in cluster.toml, or to tls_names (PAXOS_TLS_NAMES)"
    )
    return Identity(None, display_name, expires_at, error)


def _certificate_names(certificate: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the type and text of each subject alternative name (SAN), or else the common name."""
    alt_names = certificate.get("subjectAltName", ())
    for kind, name in alt_names:
        yield kind, str(name)
    if not alt_names:
        for part in certificate.get("subject", ()):
            yield from ((key, str(value)) for key, value in part if key == _COMMON_NAME)


def _san_type(pattern: str) -> str:
    """Return the type of SAN that a pattern is written for, as the ``ssl`` module names it.

    A CA validates each type by its own rules, so a URI that ends in a domain proves nothing about
    that domain.
    """
    if _match_ip_pattern(pattern):
        return "IP Address"
    if ":" in pattern or "/" in pattern:
        return "URI"
    return "email" if "@" in pattern else "DNS"


def _identities_for_name(
    kind: str, name: str, names: Mapping[str, str]
) -> Iterator[tuple[Role, str]]:
    for pattern, identity in names.items():
        if kind not in (_COMMON_NAME, _san_type(pattern)):
            continue
        start, wildcard, end = pattern.lower().partition("*")
        lowercase_name = name.lower()
        matches = (
            lowercase_name.startswith(start)
            and lowercase_name.endswith(end)
            and len(lowercase_name) >= len(start + end)
        )
        if matches if wildcard else lowercase_name == start:
            role, identity_name = parse_identity(identity)
            yield role, identity_name or name
