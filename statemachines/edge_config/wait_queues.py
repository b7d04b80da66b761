"""An index of the recipes' wait queues, which finds a waiter's predecessor without a scan.

Recipes keep their keys below the segment ``@``. Such keys with the same parent form a queue, in
order of creation. Their names carry no order, because clients of every release must agree on the
key layout. The index is derived from the current keys, so snapshots do not contain it.
"""

from __future__ import annotations

from statemachines.common.key_index import KeyIndex

QUEUE_MARKER = "/@/"
"""Only keys that contain this string are indexed."""

SHARED_WAITER_PREFIX = "shared-"
"""In shared mode, the last segment of a waiter's key starts with this string."""


def parse_queue_key(key: str) -> tuple[str, bool]:
    """Return the prefix of a key's queue, and whether the key is a waiter in shared mode."""
    parent, slash, name = key.rpartition("/")
    return parent + slash, name.startswith(SHARED_WAITER_PREFIX)


class WaitQueueIndex:
    """The existing keys that contain ``QUEUE_MARKER``, by queue, mode and creation revision."""

    def __init__(self) -> None:
        self._queues: dict[tuple[str, bool], KeyIndex[tuple[int, str]]] = {}

    def add(self, key: str, create_revision: int) -> None:
        """Add a key that was created at revision ``create_revision``."""
        self._queues.setdefault(parse_queue_key(key), KeyIndex()).add((create_revision, key))

    def remove(self, key: str, create_revision: int) -> None:
        """Remove a key that was added with the same arguments."""
        queue = self._queues[name := parse_queue_key(key)]
        queue.remove((create_revision, key))
        if not queue:
            del self._queues[name]

    def length(self, prefix: str) -> int:
        """Return the number of keys in a queue."""
        return sum(len(self._queues.get((prefix, shared), ())) for shared in (False, True))

    def position(self, key: str, create_revision: int) -> tuple[int, str | None]:
        """Return the number of older keys that block ``key``, and the newest of them.

        Shared waiters do not block each other.
        """
        prefix, shared = parse_queue_key(key)
        count, predecessors = 0, []
        for mode in (False,) if shared else (False, True):
            if queue := self._queues.get((prefix, mode)):
                bound = (create_revision, "")
                count += queue.rank(bound)
                if (predecessor := queue.before(bound)) is not None:
                    predecessors.append(predecessor)
        return count, max(predecessors)[1] if predecessors else None
