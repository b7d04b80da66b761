"""The FIFO wait queue that locks, semaphores, barriers and queues are built on.

Each waiter writes a leased key below a common prefix, and the key's creation revision is its
position. Revisions only increase, so a waiter that sees no predecessor stays first while its key
exists. Each waiter watches only its predecessor, which avoids a thundering herd.
"""

from __future__ import annotations

from statemachines.common.errors import LeaseLost
from statemachines.edge_config.client import EdgeConfigClient, KeySummary, RevisionCompacted
from statemachines.edge_config.format import BYTES
from statemachines.recipes.fenced import Place

SHARED = "shared-"
"""In shared mode, the last segment of a waiter's key starts with this string."""


async def join(
    store: EdgeConfigClient,
    prefix: str,
    lease: int,
    value: bytes = b"",
    content_type: str = BYTES,
    *,
    shared: bool = False,
) -> Place:
    """Join the end of the queue. The key contains the lease ID, so it is unique."""
    key = f"{prefix}{SHARED if shared else ''}{lease}"
    return Place(key, (await store.put(key, value, content_type, lease=lease)).revision)


async def wait_for_turn(store: EdgeConfigClient, prefix: str, mine: Place) -> None:
    """Wait until ``mine`` has no predecessor. A shared waiter ignores shared predecessors.

    Raises:
        LeaseLost: The waiter's key was deleted.
    """
    shares = is_shared(prefix, mine.key)
    while True:
        present, revision = await keys_below(store, prefix)
        if all(item.key != mine.key for item in present):
            raise LeaseLost("the lease ended while waiting in the queue")
        before = [
            item
            for item in present
            if item.create_revision < mine.revision and not (shares and is_shared(prefix, item.key))
        ]
        if not before:
            return
        await _gone(store, before[-1].key, revision)


def is_shared(prefix: str, key: str) -> bool:
    """Return whether ``key`` belongs to a waiter in shared mode."""
    return key.startswith(SHARED, len(prefix))


async def keys_below(store: EdgeConfigClient, prefix: str) -> tuple[list[KeySummary], int]:
    """Return the keys below ``prefix`` in creation order, and the revision of the read.

    This is a session read, so it reflects everything that this client has written or seen.
    """
    page = await store.summary_page(prefix, level="session")
    found, revision = list(page.items), page.revision
    while page.next_key is not None:
        page = await store.summary_page(
            prefix, start=page.next_key, revision=revision, level="session"
        )
        found += page.items
    return sorted(found, key=lambda item: item.create_revision), revision


async def changed(store: EdgeConfigClient, prefix: str, after: int) -> None:
    """Wait for a change below ``prefix`` after revision ``after``. This may wake spuriously."""
    try:
        await anext(store.watch(prefix, after=after))
    except RevisionCompacted:
        pass  # the caller checks again


async def _gone(store: EdgeConfigClient, key: str, after: int) -> None:
    """Wait for the deletion of ``key`` after revision ``after``. This may wake spuriously."""
    try:
        async for event in store.watch(key, after=after, exact=True):
            if event.type == "delete":
                return
    except RevisionCompacted:
        return  # the caller checks again
