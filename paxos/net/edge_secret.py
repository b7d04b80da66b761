"""The item of a client's ``Hello`` with which an edge proves that a connection is its own.

A node can thus tell ``paxos fleet`` which edges are connected, without a write. Each edge process
draws a secret, and sends it only in its handshakes. Its report and the nodes' status have only the
secret's digest, the *connection ID*. So a client that reads the ID cannot claim it, and only a
client that may write the site's report can replace it. A node of release 1.1.0 ignores the item.
"""

from __future__ import annotations

import re
from hashlib import sha256

_MATCH_ITEM = re.compile(r"(?:^| )edge_secret=(\w{1,64})(?: |$)", re.ASCII).search


def encode_edge_secret(secret: str) -> str:
    """Return the item for ``Hello.settings``."""
    return f"edge_secret={secret}"


def connection_id(secret: str) -> str:
    """Return the public ID of the connections that present ``secret``."""
    return sha256(secret.encode()).hexdigest()[:32]


def parse_connection_id(settings: str) -> str:
    """Return the ID that ``Hello.settings`` proves, or "" if it has no valid secret."""
    match = _MATCH_ITEM(settings)
    return connection_id(match[1]) if match else ""
