"""The consistency guarantee of backups.

A backup contains every command that was acknowledged to any client before the backup began. This
module finds a slot at or above all those commands, and waits for a snapshot that includes that
slot.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from paxos.core.ids import Slot
from paxos.core.messages import SnapshotName
from paxos.errors import NoReplicaReachable, RequestRefused

POLL_S = 0.25
"""The delay before a lagging node is asked for another snapshot."""


async def acknowledged_through(
    known: Slot, barrier: Callable[[], Awaitable[Slot]], *, is_node_named: bool
) -> Slot:
    """Return the highest slot that a backup must include.

    A backup matters most when the quorum is lost, so no quorum is required if the caller selects
    the source node. The backup then includes every slot that a reachable node knows to be decided.

    Args:
        known: The highest slot through which a reachable node knows all slots to be decided.
        barrier: Performs a read barrier, which needs a leader with a quorum.
        is_node_named: Whether the caller selected the source node.

    Raises:
        RequestRefused: The read barrier failed, and the caller did not select a source node.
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
    """Request snapshots from a node until one includes ``slot``, and return its name.

    Args:
        slot: The last acknowledged slot.
        take: Makes the node take a snapshot.
        node: The node's name, for the error message.
        patience_s: How long the node may make no progress, in seconds.

    Raises:
        NoReplicaReachable: The node is not catching up.
    """
    reached, deadline = -1, 0.0
    while (name := await take()).through < slot:
        now = trio.current_time()
        if name.through > reached:
            reached, deadline = name.through, now + patience_s
        elif now >= deadline:
            raise NoReplicaReachable(
                f"{node} is at slot {reached}, behind slot {slot}, and is not catching up"
            )
        await trio.sleep(POLL_S)
    return name
