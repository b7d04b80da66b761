"""The query format of an edge's own copy, and the decoding of the changes that it replicates.

An edge replicates in format 3. An incomplete copy knows only format 1, which hides leases and every
key that is not a path, until the follower has completed it; see ``statemachines.config_copy``.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

from paxos.client.client import Client
from paxos.core.state_machine import CommandFailed
from paxos.error_texts import CopyIncomplete, parse_failure
from statemachines.common.requests import AnswerInvalid
from statemachines.config_copy.requests import (
    Item,
    changes_since_query,
    decode_changes_part,
    key_info_query,
)
from statemachines.edge_config.format import FORMAT, FORMAT_WITH_LEASES


async def detect_query_format(client: Client, machine: str, scope: Sequence[str]) -> int:
    """Return the newest format in which an edge's copy can serve ``scope``."""
    try:
        query = key_info_query(scope[0], "", 1, None, FORMAT_WITH_LEASES)
        await client.read(machine, query, level="session")
    except CommandFailed as failure:
        if isinstance(parse_failure(failure), CopyIncomplete):
            return FORMAT
        raise
    return FORMAT_WITH_LEASES


async def read_full_revisions(
    data: bytes, scope: Sequence[str], read: Callable[[bytes], Awaitable[bytes]]
) -> tuple[int, list[Item], int]:
    """Decode a SINCE response. If it ends inside a large revision, ``read`` the rest of that.

    Returns:
        The last revision that is covered, the changes, and the number of bytes received.
    """
    through, items, skip = decode_changes_part(data)
    size = len(data)
    while skip:
        if skip != len(items):
            raise AnswerInvalid("invalid response: the parts of a revision do not fit together")
        data = await read(changes_since_query(scope, through, FORMAT_WITH_LEASES, skip))
        through, next_items, skip = decode_changes_part(data)
        if not next_items:
            raise AnswerInvalid("invalid response: a part of a revision is empty")
        items += next_items
        size += len(data)
    return through, items, size
