"""Consistent reads of many keys, which finish even if they outlast the retained history.

A listing reads all pages at the revision of the first. Writes to any key advance the history, so a
busy store may compact that revision first. The listing then starts again in a second mode: it reads
each page at the current revision, and applies the changes since the previous page to the keys that
it already has. That needs only as much history as one request takes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol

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
from statemachines.edge_config.format import INTERNAL_MARKER
from statemachines.edge_config.key_selection import KeySelection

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


class ItemTable(Protocol):
    """The methods of a ``dict`` with which a listing collects the items of one prefix."""

    def __len__(self) -> int: ...

    def update(self, items: Iterable[tuple[str, Any]], /) -> None:
        """Add or replace items, by key."""

    def pop(self, key: str, default: None, /) -> object:
        """Remove a key, if it is there."""

    def clear(self) -> None:
        """Remove all keys."""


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
    selection: KeySelection | None = None,
) -> ListingResult:
    """Read the keys below several prefixes, at one revision.

    The arguments are those of ``range_query``, and apply to each prefix. With a ``selection``, the
    result has only its keys.

    Raises:
        RevisionCompacted: The given ``revision`` has been compacted.
    """
    request = _ListingRequest(
        store, tuple(prefixes), level, start, stop, limit, keys_only, max_age, selection
    )
    return await request.read(revision)


async def read_internal_keys(
    store: EdgeConfigClient, prefix: str, level: Level = "linearizable"
) -> ListingResult:
    """List the internal keys of the sites below a prefix, such as reports, without their values."""
    request = _ListingRequest(store, (prefix,), level, keys_only=True, internal_only=True)
    return await request.read(None)


async def read_into(
    table: ItemTable, store: EdgeConfigClient, prefix: str, revision: int | None, level: Level
) -> None:
    """Like ``read_listing``, but put the items into ``table``, which need not be in memory."""
    await _ListingRequest(store, (prefix,), level).fill([table], revision)


@dataclass(frozen=True, slots=True)
class _ListingRequest:
    store: EdgeConfigClient
    prefixes: tuple[str, ...]
    level: Level
    start: str = ""
    stop: str | None = None
    limit: int | None = None
    keys_only: bool = False
    max_age: float | None = None
    selection: KeySelection | None = None
    internal_only: bool = False
    catches_up_between_pages: bool = False

    async def read(self, revision: int | None) -> ListingResult:
        groups: list[dict[str, Any]] = [{} for _ in self.prefixes]
        result = await self.fill(groups, revision)
        sorted_groups = (tuple(each[key] for key in sorted(each)[: self.limit]) for each in groups)
        return replace(result, groups=tuple(sorted_groups))

    async def fill(self, groups: Sequence[ItemTable], revision: int | None) -> ListingResult:
        """Put the items of each prefix into its group. The result has no groups."""
        request, store = self, self.store
        for _ in range(LISTING_RESTARTS_MAX):
            try:
                return await request._read_pages(groups, revision)
            except RevisionCompacted:
                if revision is not None:
                    # An edge refuses a later page unless it has served a first one at that
                    # revision. If the revision is really gone, this raises the error again.
                    prefix = self.prefixes[0]
                    await store.summary_page(prefix, limit=1, revision=revision, level=self.level)
                    continue
            # The changes that an edge reports omit pending writes, and could overwrite them here.
            request = replace(request, catches_up_between_pages=not await store.is_edge("local"))
        return await request._read_pages(groups, revision)

    async def _read_pages(self, groups: Sequence[ItemTable], revision: int | None) -> ListingResult:
        for items in groups:
            items.clear()
        group_end_keys: list[str | None] = []  # how far each finished group has been read
        first_page: Page | SummaryPage | None = None
        level, max_age = self.level, self.max_age
        for index, (prefix, items) in enumerate(zip(self.prefixes, groups, strict=True)):
            # An edge recognizes the later pages of a listing by a start that is not empty.
            start: str | None = max(self.start, prefix) if index else self.start
            start = self._skip(start) or start
            while start is not None and (self.limit is None or len(items) < self.limit):
                page = await self._read_page(prefix, start, revision, level, max_age)
                if first_page is None:
                    first_page = page
                elif revision is not None and self.catches_up_between_pages:
                    end_keys = [*group_end_keys, start]
                    await self._catch_up(groups[: index + 1], end_keys, revision, page.revision)
                selected: Iterable[KeyValue | KeySummary] = page.items
                if self.internal_only or self.selection is not None:
                    selected = [item for item in selected if self._selects(item.key)]
                items.update((item.key, item) for item in selected)
                start, revision = self._skip(page.next_key), page.revision
                # A past revision is identical on all nodes, so later pages need no read barrier. A
                # session read still makes a lagging node catch up first.
                is_local = level == "local" and not self.catches_up_between_pages
                level, max_age = "local" if is_local else "session", None
            group_end_keys.append(self.stop if start is None else start)
        assert first_page is not None  # there is at least one prefix
        return ListingResult((), page.revision, page.slot, first_page.age)

    async def _read_page(
        self, prefix: str, start: str, revision: int | None, level: Level, max_age: float | None
    ) -> Page | SummaryPage:
        if self.catches_up_between_pages:
            revision = None
        if self.internal_only:
            return await self.store._internal_page(prefix, start, revision, level)
        read_page = self.store.summary_page if self.keys_only else self.store.page
        return await read_page(
            prefix,
            start=start,
            stop=self.stop,
            limit=(self.selection and self.selection.count_from(start)) or self.limit,
            revision=revision,
            level=level,
            max_age=max_age,
        )

    def _skip(self, start: str | None) -> str | None:
        return start if start is None or self.selection is None else self.selection.skip(start)

    def _selects(self, key: str) -> bool:
        if self.internal_only:
            return INTERNAL_MARKER in key
        return self.selection is None or key in self.selection

    async def _catch_up(
        self,
        groups: Sequence[ItemTable],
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
                if (
                    event.revision > through
                    or event.key < self.start
                    or not self._selects(event.key)
                ):
                    continue
                for prefix, items, stop in zip(prefixes, groups, group_end_keys, strict=True):
                    if event.key.startswith(prefix) and (stop is None or event.key < stop):
                        self._apply_event(items, event)

    def _apply_event(self, items: ItemTable, event: Event) -> None:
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
        item = (
            KeySummary(event.key, len(event.value), *metadata)
            if self.keys_only
            else KeyValue(event.key, event.value, *metadata)
        )
        items.update([(event.key, item)])
