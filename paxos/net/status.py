"""The JSON documents in status responses, and the membership updates that nodes push."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from paxos.core.ids import NodeId

if TYPE_CHECKING:
    pass


NEWS = 0
"""Number of a StatusAnswer that nobody asked for: only the members, because they have changed. A
client that knows nothing of that takes it for an answer to somebody else."""


def status_document(fields: Mapping[str, Any]) -> bytes:
    """Return a status as JSON in UTF-8."""
    return json.dumps(fields, separators=(",", ":")).encode()


def members_document(urls: Mapping[NodeId, str]) -> bytes:
    """Return who the members are and where they listen, as JSON in UTF-8."""
    return status_document({"members": {str(node): url for node, url in sorted(urls.items())}})


def members_from(document: bytes) -> dict[NodeId, str] | None:
    """Return what ``members_document`` was told; None if this is no such document."""
    try:
        members = json.loads(document)["members"]
        return {int(node): str(url) for node, url in members.items()}
    except (ValueError, LookupError, TypeError, AttributeError):
        return None
