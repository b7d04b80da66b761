"""The item of a client's ``Hello`` with which an edge names itself.

A node can thus tell ``paxos fleet`` which edges are connected, without a write. Nodes up to release
1.1.0 ignore the item. The name is not authenticated, so it must never grant anything.
"""

from __future__ import annotations

import re

_MATCH_ITEM = re.compile(r"(?:^| )edge_name=(\w{1,32})(?: |$)", re.ASCII).search


def encode_edge_name(name: str) -> str:
    """Return the item for ``Hello.settings``."""
    return f"edge_name={name}"


def parse_edge_name(settings: str) -> str:
    """Return the name in ``Hello.settings``, or "" if there is no valid one."""
    match = _MATCH_ITEM(settings)
    return match[1] if match else ""
