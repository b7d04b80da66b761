"""The consistency guarantee of backups.

A backup contains every command that was acknowledged to any client before the backup began. This
module finds a slot at or above all those commands, and waits for a snapshot that includes that
slot.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from paxos.client.admin.requests import AdminRefused
from paxos.core.ids import Slot
from paxos.core.messages import SnapshotName
from paxos.error_texts import NothingToSnapshot, parse_refusal
from paxos.errors import NoReplicaReachable, RequestRefused

POLL_INTERVAL_S = 0.25
"""The delay before a lagging node is asked for another snapshot."""


async def required_backup_slot(
    decided_through: Slot, barrier: Callable[[], Awaitable[Slot]], *, has_explicit_node: bool
) -> Slot:
    """Return the highest slot that a backup must include.

    A backup matters most when the quorum is lost, so no quorum is required if the caller selects
    the source node. The backup then includes every slot that a reachable node knows to be decided.

    Args:
        decided_through: The highest slot through which a reachable node knows all slots to be
            decided.
        barrier: Performs a read barrier, which needs a leader with a quorum.
        has_explicit_node: Whether the caller selected the source node.

    Raises:
        RequestRefused: The read barrier failed, and the caller did not select a source node.
    """
    try:
        return max(decided_through, await barrier())
    except RequestRefused:
        if has_explicit_node:
            return decided_through
        raise


async def wait_for_snapshot(
    slot: Slot,
    take_snapshot: Callable[[], Awaitable[SnapshotName]],
    node: str,
    stall_timeout_s: float,
) -> SnapshotName:
    """Request snapshots from a node until one includes ``slot``, and return its name.

    Args:
        slot: The last acknowledged slot.
        take_snapshot: Makes the node take a snapshot.
        node: The node's name, for the error message.
        stall_timeout_s: How long the node may make no progress, in seconds.

    Raises:
        NoReplicaReachable: The node is not catching up.
    """
    last_slot, deadline = -1, 0.0
    while True:
        try:
            if (through := (name := await take_snapshot()).through) >= slot:
                return name
        except AdminRefused as error:
            if not (slot and isinstance(parse_refusal(error.reason), NothingToSnapshot)):
                raise
            through = 0  # the node lags like any other
        now = trio.current_time()
        if through > last_slot:
            last_slot, deadline = through, now + stall_timeout_s
        elif now >= deadline:
            raise NoReplicaReachable(
                f"{node} is at slot {last_slot}, behind slot {slot}, and is not catching up"
            )
        await trio.sleep(POLL_INTERVAL_S)
