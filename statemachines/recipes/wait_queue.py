"""The FIFO wait queue that locks, semaphores, barriers and queues are built on.

Each waiter writes a leased key below a common prefix, and the key's creation revision is its
position. Revisions only increase, so a waiter that sees no predecessor stays first while its key
exists. Each waiter watches only its predecessor, which avoids a thundering herd. The store
finds that predecessor, so a waiter's cost does not depend on the length of the queue.
"""

from __future__ import annotations

from statemachines.common.errors import LeaseLost
from statemachines.edge_config.client import EdgeConfigClient, KeySummary, RevisionCompacted
from statemachines.edge_config.format import BYTES
from statemachines.edge_config.lease_requests import Position
from statemachines.edge_config.wait_queues import SHARED_WAITER_PREFIX
from statemachines.recipes.fenced import LeasedKey


async def join_queue(
    store: EdgeConfigClient,
    prefix: str,
    lease: int,
    value: bytes = b"",
    content_type: str = BYTES,
    *,
    shared: bool = False,
) -> LeasedKey:
    """Join the end of the queue. The key contains the lease ID, so it is unique."""
    key = f"{prefix}{SHARED_WAITER_PREFIX if shared else ''}{lease}"
    return LeasedKey(key, (await store.put(key, value, content_type, lease=lease)).revision)


async def wait_for_turn(store: EdgeConfigClient, waiter: LeasedKey) -> None:
    """Wait until ``waiter`` has no predecessor. A shared waiter ignores shared predecessors.

    Raises:
        LeaseLost: The waiter's key was deleted.
    """
    while (status := await read_queue_position(store, waiter)).predecessor is not None:
        await wait_for_deletion(store, status.predecessor, status.revision)


async def read_queue_position(
    store: EdgeConfigClient, waiter: LeasedKey, holders: str | None = None
) -> Position:
    """Locate ``waiter`` in its queue, and count the keys below ``holders`` at the same revision.

    Raises:
        LeaseLost: The waiter's key was deleted.
    """
    status = await store.position(waiter.key, holders)
    if status.ahead is None:
        raise LeaseLost("the lease ended while waiting in the queue")
    return status


async def list_keys(store: EdgeConfigClient, prefix: str) -> tuple[list[KeySummary], int]:
    """Return the keys below ``prefix`` in creation order, and the revision of the read.

    This is a session read, so it reflects everything that this client has written or seen.
    """
    page = await store.summary_page(prefix, level="session")
    items, revision = list(page.items), page.revision
    while page.next_key is not None:
        page = await store.summary_page(
            prefix, start=page.next_key, revision=revision, level="session"
        )
        items += page.items
    return sorted(items, key=lambda item: item.create_revision), revision


async def wait_for_change(store: EdgeConfigClient, prefix: str, after: int) -> None:
    """Wait for a change below ``prefix`` after revision ``after``. This may wake spuriously."""
    try:
        await anext(store.watch(prefix, after=after))
    except RevisionCompacted:
        pass  # the caller checks again


async def wait_for_deletion(store: EdgeConfigClient, key: str, after: int) -> None:
    """Wait for the deletion of ``key`` after revision ``after``. This may wake spuriously."""
    try:
        async for event in store.watch(key, after=after, exact=True):
            if event.type == "delete":
                return
    except RevisionCompacted:
        return  # the caller checks again
