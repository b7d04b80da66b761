"""The rule that a port without authentication binds only to loopback.

It applies to the resolved address, because a host name can stand for any address. The URL at which
others reach the port does not matter: a node behind a proxy may listen on loopback.
"""

from __future__ import annotations

from enum import Enum
from ipaddress import ip_address

from paxos.support.plaintext import PLAINTEXT_VARIABLE, SECRET_COMMAND, is_plaintext_allowed
from paxos.transport import TransportError

_NEW_SECRET = f"(create one with `export PAXOS_SECRET=$({SECRET_COMMAND})`)"


class OpenPort(Enum):
    """A kind of port without authentication: what it gives to anybody, and the safe alternative."""

    NODE = (
        "read, change and delete all data",
        f"Give every node and client the same PAXOS_SECRET {_NEW_SECRET}, or listen on 127.0.0.1",
    )
    EDGE = (
        "read and write with this edge's permissions",
        "An edge cannot authenticate its own clients, not even with a secret: listen on 127.0.0.1"
        " or a unix:// socket, and run an edge on each machine",
    )
    RELAY = (
        "read this edge's copy, and change all data of the cluster",
        f"Give the cluster a PAXOS_SECRET {_NEW_SECRET}, and each edge a credential from"
        " `paxos site add`. The relay then forwards only TLS",
    )
    GATEWAY = (
        "read and change every key",
        "A gateway authenticates its callers only with a certificate of its own. If the cluster has"
        f" no secret yet, give it one {_NEW_SECRET}. Then run `paxos cert issue gateway NAME DIR"
        " --host HOST`, and set PAXOS_TLS_CERT to the bundle. Or listen on 127.0.0.1",
    )


def is_loopback(ip: str) -> bool:
    """Whether ``ip`` is an address that only this machine can reach. A host name is not."""
    try:
        return ip_address(ip).is_loopback
    except ValueError:
        return False


def may_bind(ip: str) -> bool:
    """Whether a port without authentication may bind the resolved address ``ip``."""
    return is_loopback(ip) or is_plaintext_allowed()


def refuse_if_exposed(url: str, ip: str, port: OpenPort) -> None:
    """Raise ``TransportError`` unless ``port`` may bind ``ip``, the address of ``url``."""
    if not may_bind(ip):
        access, remedy = port.value
        raise TransportError(
            f"{url}: refusing to listen without authentication, because anybody who reaches this"
            f" port could {access}. {remedy}. To trust the whole network instead, set"
            f" {PLAINTEXT_VARIABLE}=1"
        )
