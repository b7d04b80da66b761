"""What a backup promises: it holds all that was acknowledged, to anybody, before it was asked for.

Owns which slot that is, and the wait until a node's snapshot reflects it. Where the bytes go is the
caller's business.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from paxos.core.ids import Slot
from paxos.core.messages import SnapshotName
from paxos.errors import NoReplicaReachable, RequestRefused

POLL_S = 0.25
"""Before a node that was behind is asked for another snapshot."""


async def acknowledged_through(
    known: Slot, barrier: Callable[[], Awaitable[Slot]], *, is_node_named: bool
) -> Slot:
    """Return the slot through which a backup must reflect everything.

    Who names a node may do so without a quorum too: a backup is never needed more. Then it holds
    what any node that answers knows to be decided.

    Args:
        known: What those nodes know.
        barrier: Asks a leader with a quorum.
        is_node_named: Whether the caller said which node to take it from.

    Raises:
        RequestRefused: No leader could say it, and no node was named.
    """
    try:
        return max(known, await barrier())
    except RequestRefused:
        if is_node_named:
            return known
        raise


async def snapshot_reflecting(
    slot: Slot, take: Callable[[], Awaitable[SnapshotName]], node: str, patience_s: float
) -> SnapshotName:
    """Have a node take snapshots until one reflects ``slot``; return that one's name.

    Args:
        slot: What was acknowledged last.
        take: Has the node take a snapshot.
        node: Its name, for people.
        patience_s: How long it may stand still below ``slot``, in seconds.

    Raises:
        NoReplicaReachable: It does not catch up.
    """
    reached, deadline = -1, 0.0
    while (name := await take()).through < slot:
        now = trio.current_time()
        if name.through > reached:
            reached, deadline = name.through, now + patience_s
        elif now >= deadline:
            raise NoReplicaReachable(
                f"{node} is at slot {reached}, behind slot {slot}, and does not catch up"
            )
        await trio.sleep(POLL_S)
    return name
