"""Consistent reads of many keys, which finish even if they outlast the retained history.

A listing reads all pages at the revision of the first. Writes to any key advance the history, so a
busy store may compact that revision first. The listing then starts again in a second mode: it reads
each page at the current revision, and applies the changes since the previous page to the keys that
it already has. That needs only as much history as one request takes.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from statemachines.common.client import Level
from statemachines.edge_config.client import (
    EdgeConfigClient,
    Event,
    KeySummary,
    KeyValue,
    Page,
    RevisionCompacted,
    SummaryPage,
)

LISTING_RESTARTS_MAX: Final = 20
"""How often a listing starts again, if the history does not even cover a single request."""


@dataclass(frozen=True, slots=True)
class ListingResult:
    """Keys at one revision.

    Attributes:
        groups: For each prefix, its ``KeyValue`` or ``KeySummary`` items in key order.
        revision: The store revision that all items reflect.
        slot: The log slot of the last response.
        age: For a read with ``max_age``, the staleness of the first page, in seconds.
    """

    groups: tuple[tuple[Any, ...], ...]
    revision: int
    slot: int
    age: float | None

    @property
    def items(self) -> tuple[Any, ...]:
        """The items of all prefixes."""
        return tuple(item for group in self.groups for item in group)


async def read_listing(
    store: EdgeConfigClient,
    prefixes: Sequence[str],
    *,
    start: str = "",
    stop: str | None = None,
    limit: int | None = None,
    revision: int | None = None,
    keys_only: bool = False,
    level: Level = "linearizable",
    max_age: float | None = None,
) -> ListingResult:
    """Read the keys below several prefixes, at one revision.

    The arguments are those of ``range_query``, and apply to each prefix.

    Raises:
        RevisionCompacted: The given ``revision`` has been compacted.
    """
    request = _ListingRequest(store, tuple(prefixes), start, stop, limit, keys_only, level, max_age)
    for _ in range(LISTING_RESTARTS_MAX):
        try:
            return await request.read(revision)
        except RevisionCompacted:
            if revision is not None:
                # An edge refuses a later page unless it has served a first one at that revision.
                # If the revision is really gone, this raises the error again.
                await store.summary_page(prefixes[0], limit=1, revision=revision, level=level)
                continue
        # The changes that an edge reports omit pending writes, and could overwrite them here.
        request = replace(request, catches_up_between_pages=not await store.is_edge("local"))
    return await request.read(revision)


@dataclass(frozen=True, slots=True)
class _ListingRequest:
    store: EdgeConfigClient
    prefixes: tuple[str, ...]
    start: str
    stop: str | None
    limit: int | None
    keys_only: bool
    level: Level
    max_age: float | None
    catches_up_between_pages: bool = False

    async def read(self, revision: int | None) -> ListingResult:
        read_page = self.store.summary_page if self.keys_only else self.store.page
        groups: list[dict[str, KeyValue | KeySummary]] = []
        group_end_keys: list[str | None] = []  # how far each finished group has been read
        first_page: Page | SummaryPage | None = None
        level, max_age = self.level, self.max_age
        for prefix in self.prefixes:
            # An edge recognizes the later pages of a listing by a start that is not empty.
            start: str | None = max(self.start, prefix) if groups else self.start
            items: dict[str, KeyValue | KeySummary] = {}
            groups.append(items)
            while start is not None and (self.limit is None or len(items) < self.limit):
                page = await read_page(
                    prefix,
                    start=start,
                    stop=self.stop,
                    limit=self.limit,
                    revision=None if self.catches_up_between_pages else revision,
                    level=level,
                    max_age=max_age,
                )
                if first_page is None:
                    first_page = page
                elif revision is not None and self.catches_up_between_pages:
                    await self._catch_up(groups, [*group_end_keys, start], revision, page.revision)
                items.update((item.key, item) for item in page.items)
                start, revision = page.next_key, page.revision
                # A past revision is identical on all nodes, so later pages need no read barrier. A
                # session read still makes a lagging node catch up first.
                is_local = level == "local" and not self.catches_up_between_pages
                level, max_age = "local" if is_local else "session", None
            group_end_keys.append(self.stop if start is None else start)
        assert first_page is not None  # there is at least one prefix
        sorted_groups = (tuple(each[key] for key in sorted(each)[: self.limit]) for each in groups)
        return ListingResult(tuple(sorted_groups), page.revision, page.slot, first_page.age)

    async def _catch_up(
        self,
        groups: Sequence[dict[str, KeyValue | KeySummary]],
        group_end_keys: Sequence[str | None],
        after: int,
        through: int,
    ) -> None:
        """Apply the changes in ``(after, through]`` to each group, up to its end."""
        prefixes = self.prefixes[: len(groups)]
        while after < through:
            batch = await self.store.changes_since(prefixes, after, "session")
            after = batch.revision
            for event in batch.events:
                if event.revision > through or event.key < self.start:
                    continue
                for prefix, items, stop in zip(prefixes, groups, group_end_keys, strict=True):
                    if event.key.startswith(prefix) and (stop is None or event.key < stop):
                        self._apply_event(items, event)

    def _apply_event(self, items: dict[str, KeyValue | KeySummary], event: Event) -> None:
        if event.value is None:
            items.pop(event.key, None)
            return
        metadata = (
            event.content_type,
            event.create_revision,
            event.revision,
            event.version,
            event.time,
        )
        items[event.key] = (
            KeySummary(event.key, len(event.value), *metadata)
            if self.keys_only
            else KeyValue(event.key, event.value, *metadata)
        )
