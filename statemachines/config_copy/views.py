"""The pending writes that recent listings started with, which keep read-your-writes across pages.

A listing reads all its pages at the revision of the first. If a pending write is uploaded between
two pages, it leaves the outbox, but the copy has it only at a later revision. Later pages therefore
use the overlay that the first page saw. This is a cache, not replicated state, so a listing whose
first page was read before a restart must start again.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from statemachines.edge_config.format import compacted_error
from statemachines.edge_config.mvcc import Version

OVERLAY_ENTRIES_MAX: Final = 200_000
"""The limit on keys in all earlier overlays, about 10 MB. The values are shared with the store."""

LISTED_REVISIONS_MAX: Final = 10_000
"""How many revisions of first pages are remembered. An older listing starts again."""


class OverlayCache:
    """The overlay of pending writes at each revision at which a listing started."""

    def __init__(self) -> None:
        self._overlays: dict[int, Mapping[str, Version]] = {}  # by revision, in ascending order
        self._entry_count = 0
        self._last_evicted_revision = -1
        self._listed_revisions: dict[int, None] = {}  # in the order of their last first page

    def record_first_page(self, revision: int) -> None:
        """Record that a listing has started at ``revision``, which may be a past one."""
        listed = self._listed_revisions
        listed.pop(revision, None)
        listed[revision] = None
        if len(listed) > LISTED_REVISIONS_MAX:
            del listed[next(iter(listed))]

    def record(self, revision: int, overlay: Mapping[str, Version], oldest: int) -> None:
        """Record the overlay at the current ``revision``. Revisions below ``oldest`` are gone."""
        self.record_first_page(revision)
        self._entry_count -= len(self._overlays.pop(revision, ()))
        if not overlay:
            return
        while self._overlays:
            first = next(iter(self._overlays))
            if first >= oldest and self._entry_count <= OVERLAY_ENTRIES_MAX:
                break
            self._entry_count -= len(self._overlays.pop(first))
            self._last_evicted_revision = first
        self._overlays[revision] = dict(overlay)
        self._entry_count += len(overlay)

    def at_revision(self, revision: int) -> Mapping[str, Version]:
        """Return the overlay for a later page of a listing that started at ``revision``.

        Raises:
            CommandFailed: The overlay is unknown, so the listing must start again.
        """
        if revision <= self._last_evicted_revision:
            raise compacted_error(revision, self._last_evicted_revision + 1)
        if revision not in self._listed_revisions:
            raise compacted_error(revision, revision + 1)
        return self._overlays.get(revision, {})
