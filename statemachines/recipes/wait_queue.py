"""Those who wait for the same thing, in the order in which they came.

Each has a key below one prefix, under its own lease; the revision that made the key is its place.
Who comes later never has a lower one, so that whoever saw nobody before it is the first for as long
as its key is there. Each waits for the one before it alone: nobody's end wakes more than must know.
"""

from __future__ import annotations

from statemachines.common.errors import LeaseLost
from statemachines.edge_config.client import EdgeConfigClient, KeySummary, RevisionCompacted
from statemachines.edge_config.format import BYTES
from statemachines.recipes.fenced import Place

SHARED = "shared-"
"""How the last segment of a key begins whose owner lets others have the same beside it."""


async def join(
    store: EdgeConfigClient,
    prefix: str,
    lease: int,
    value: bytes = b"",
    content_type: str = BYTES,
    *,
    shared: bool = False,
) -> Place:
    """Go to the end of the line. The key is named by the lease: nobody else writes it."""
    key = f"{prefix}{SHARED if shared else ''}{lease}"
    return Place(key, (await store.put(key, value, content_type, lease=lease)).revision)


async def wait_for_turn(store: EdgeConfigClient, prefix: str, mine: Place) -> None:
    """Wait until nobody is before ``mine``; or nobody but others who share, if it does.

    Raises:
        LeaseLost: The key is gone.
    """
    shares = is_shared(prefix, mine.key)
    while True:
        present, revision = await keys_below(store, prefix)
        if all(item.key != mine.key for item in present):
            raise LeaseLost("the lease ended while others had what it waits for")
        before = [
            item
            for item in present
            if item.create_revision < mine.revision and not (shares and is_shared(prefix, item.key))
        ]
        if not before:
            return
        await _gone(store, before[-1].key, revision)


def is_shared(prefix: str, key: str) -> bool:
    """Whether the owner of ``key`` shares."""
    return key.startswith(SHARED, len(prefix))


async def keys_below(store: EdgeConfigClient, prefix: str) -> tuple[list[KeySummary], int]:
    """Return the keys below a prefix in the order in which they came to be, and the revision.

    What this client wrote, or saw, is in it.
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
    """Wait until something below a prefix has changed since revision ``after``, or may have."""
    try:
        await anext(store.watch(prefix, after=after))
    except RevisionCompacted:
        pass  # the caller looks again


async def _gone(store: EdgeConfigClient, key: str, after: int) -> None:
    """Wait until a key that was there at revision ``after`` is deleted, or may be."""
    try:
        async for event in store.watch(key, after=after, exact=True):
            if event.type == "delete":
                return
    except RevisionCompacted:
        return  # the caller looks again
