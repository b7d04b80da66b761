"""The JSON documents in status responses, and the membership updates that nodes push."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

from paxos.core.ids import NodeId

MEMBERSHIP_UPDATE_ID = 0
"""The request number of an unsolicited ``StatusAnswer`` that announces a membership change."""


def status_document(fields: Mapping[str, Any]) -> bytes:
    """Encode a status as UTF-8 JSON."""
    return json.dumps(fields, separators=(",", ":")).encode()


def members_document(urls: Mapping[NodeId, str]) -> bytes:
    """Encode the members and their URLs as UTF-8 JSON."""
    return status_document({"members": {str(node): url for node, url in sorted(urls.items())}})


def parse_members(document: bytes) -> dict[NodeId, str] | None:
    """Decode the output of ``members_document``. Return None for any other input."""
    try:
        members = json.loads(document)["members"]
        return {int(node): str(url) for node, url in members.items()}
    except ValueError, LookupError, TypeError, AttributeError:
        return None


def format_nodes(nodes: Sequence[NodeId]) -> str:
    """Return a text such as "node 1" or "nodes 1, 2", which is empty if there are none."""
    return f"node{'s' * (len(nodes) > 1)} {', '.join(map(str, nodes))}" if nodes else ""
