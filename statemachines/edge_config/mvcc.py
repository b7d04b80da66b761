"""Keys with their versions over revisions: what is kept, what is forgotten, and what was when.

It owns revisions and retention. It never knows the bytes of a command, limits, or who watches. It
guards four things: every revision from ``oldest`` to ``revision`` can be read exactly; every
change after ``oldest`` is kept, in order; a key that was deleted at or before ``oldest`` leaves
nothing; and a ``Capture`` shows the store as it was, whatever is written and forgotten meanwhile.

``oldest`` is the oldest revision that can be read: the state as it was then is the *base*, and the
changes after it are the *log*. Moving ``oldest`` over one revision looks only at the keys that this
revision changed, so retention costs the same per write whatever the number of keys.

The log has with each change what was there before it. So a key can be followed back, and what
nobody can read any more is gone once the log lets go of the change that ended it.

A capture is cheap because versions never change: the state at its ``oldest`` can be read at any
later time, but for what was forgotten since. So the one thing that a store does for its captures is
to hand them what it is about to forget.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from statemachines.common.key_index import KeyIndex
from statemachines.common.quota import ENTRY_BYTES

Version = tuple[str, bytes | None, str, int, int, int, int]
"""One key as one change left it, as answers and snapshots have it too. The places are below.

A plain tuple, for one is made with every write, and a million may lie here: no other object is made
as fast, or left alone by the garbage collector.
"""

KEY: Final = 0
VALUE: Final = 1
"""None if the change deleted the key."""
CONTENT_TYPE: Final = 2
"""Of the value; empty for a deletion."""
CREATED: Final = 3
"""The revision at which the key last came to be; 0 for a deletion."""
REVISION: Final = 4
"""The revision of this change."""
VERSION: Final = 5
"""How often the key was written since it came to be, from 1; 0 for a deletion."""
TIME: Final = 6
"""Replicated time of the change, microseconds since the Unix epoch."""

Change = tuple[Version, Version | None]
"""What a change made of a key, and what was there before: nothing, or a deletion, if it was new."""


def entry_bytes(key: str, value: bytes | None) -> int:
    """Return what a key with this value counts for in a quota; 0 for a deletion."""
    return 0 if value is None else ENTRY_BYTES + len(key) + len(value)


def version_bytes(version: Version | None) -> int:
    """Return ``entry_bytes`` of a version; 0 for an absent key."""
    return 0 if version is None else entry_bytes(version[KEY], version[VALUE])


class MvccStore:
    """A map with history.

    Args:
        keep: How many revisions to keep behind the present one, at least 1.
        oldest: The revision to start from.
        base: The state at that revision, as ``base()`` of another store returned it.
        begins: See the attribute.

    Attributes:
        revision: The present revision; 0 before the first change.
        oldest: The oldest revision that can be read, at most ``revision``.
        keep: How many revisions to keep behind the present one. Assign to it, then compact.
        log: The kept changes by revision, from ``oldest + 1`` to ``revision`` without a gap: none
            is without changes, but in a copy of a part.
        latest: The newest version of every key of which anything is kept, a deletion too.
        begins: The revision with which the cluster began from a backup, or 0. Revisions below it
            are those of the cluster before.
        state_bytes: The ``version_bytes`` of all current keys.
        history_bytes: The ``version_bytes`` of all overwritten and deleted versions in the log.

    These are read with every command and so are plain attributes; only ``keep`` may be assigned.
    """

    def __init__(
        self, keep: int, oldest: int = 0, base: Iterable[Version] = (), begins: int = 0
    ) -> None:
        self.keep = keep
        self.begins = begins
        self.revision = oldest
        self.oldest = oldest
        self.latest = {version[KEY]: version for version in base}
        self.state_bytes = sum(map(version_bytes, self.latest.values()))
        self.history_bytes = 0
        self._index = KeyIndex(list(self.latest))
        self.log: dict[int, tuple[Change, ...]] = {}
        self._staged: tuple[Change, ...] = ()  # written at revision + 1, not yet committed
        self._deleted = 0  # keys whose newest version is a deletion
        self._deletions: deque[Version] = deque()  # all that the log has, oldest first
        self._captures: list[weakref.ref[Capture]] = []  # those that somebody may still read

    @property
    def keys_count(self) -> int:
        """How many keys there are now."""
        return len(self.latest) - self._deleted

    @property
    def versions_count(self) -> int:
        """How many versions are kept, deletions among them. Looks at every kept change."""
        changes = [change for changes in self.log.values() for change in changes]
        came = sum(before is None or before[VALUE] is None for _, before in changes)
        went = sum(version[VALUE] is None for version, _ in changes)
        # The keys that were there at ``oldest``, and what was written since.
        return self.keys_count - came + went + len(changes)

    # --- writing ---------------------------------------------------------------------------------

    def stage(self, key: str, value: bytes | None, content_type: str, time: int) -> None:
        """Write a key at the next revision; None deletes a key that is there.

        Reads of the present see it at once. ``commit`` must follow, and a key may be staged once
        before it.
        """
        latest = self.latest
        before = latest.get(key)
        replaced = version_bytes(before)
        self.state_bytes += entry_bytes(key, value) - replaced
        self.history_bytes += replaced
        if value is None:
            version: Version = (key, None, "", 0, self.revision + 1, 0, time)
            latest[key] = version
            self._deleted += 1
            self._deletions.append(version)
        else:
            version = self._write(key, value, content_type, time, before)
        self._staged += ((version, before),)

    def put(self, key: str, value: bytes, content_type: str, time: int) -> int:
        """Write a key at a revision of its own, as ``stage`` and ``commit`` would; return that."""
        before = self.latest.get(key)
        if before is None or (replaced := before[VALUE]) is None:
            self.stage(key, value, content_type, time)
            return self.commit()
        key, _, _, created, _, count, _ = before
        replaced_bytes = len(replaced)
        self.state_bytes += len(value) - replaced_bytes
        self.history_bytes += ENTRY_BYTES + len(key) + replaced_bytes
        self.revision = revision = self.revision + 1
        self.latest[key] = version = key, value, content_type, created, revision, count + 1, time
        self.log[revision] = ((version, before),)
        return revision

    def _write(
        self, key: str, value: bytes, content_type: str, time: int, before: Version | None
    ) -> Version:
        revision = self.revision + 1
        if before is None or before[VALUE] is None:
            created, count = revision, 1
            if before is None:
                self._index.add(key)
            else:
                self._deleted -= 1
        else:
            key, _, _, created, _, count, _ = before  # one string per key is shared
            count += 1
        version = key, value, content_type, created, revision, count, time
        self.latest[key] = version
        return version

    def commit(self) -> int:
        """Give what was staged a revision, if anything was; return the present revision.

        Forgets nothing: that is ``compact_to``.
        """
        if self._staged:
            self.revision += 1
            self.log[self.revision], self._staged = self._staged, ()
        return self.revision

    def skip_to(self, revision: int) -> None:
        """Go on to a later revision, with nothing changed on the way; for a copy of a part."""
        if revision - self.keep > self.revision:
            # Nothing from before would be kept: no need to go through all that lies between.
            self.compact_to(self.revision)
            self.revision = self.oldest = revision - self.keep
        for quiet in range(self.revision + 1, revision + 1):
            self.log[quiet] = ()
        self.revision = max(self.revision, revision)

    # --- forgetting ------------------------------------------------------------------------------

    def compact_to(self, oldest: int) -> None:
        """Forget what only reads before revision ``oldest`` need. Costs the changes passed over."""
        if oldest <= self.oldest:
            return
        forgotten = range(self.oldest + 1, oldest + 1)
        if self._captures:
            for revision in forgotten:
                self._hand_over(revision, self.log[revision])
        for changes in map(self.log.pop, forgotten):
            for _, before in changes:
                # ``version_bytes``, inlined: this runs for every write.
                if before is not None and (value := before[VALUE]) is not None:
                    self.history_bytes -= ENTRY_BYTES + len(before[KEY]) + len(value)
        self.oldest = oldest
        while self._deletions and self._deletions[0][REVISION] <= oldest:
            # This is now the base of its key: nothing.
            deletion = self._deletions.popleft()
            if self.latest[deletion[KEY]] is deletion:
                del self.latest[deletion[KEY]]
                self._index.remove(deletion[KEY])
                self._deleted -= 1

    def oldest_within(self, history_bytes_max: int) -> int:
        """Return the revision to compact to so that history fits into ``history_bytes_max``.

        The latest revision is always kept, so that a watch that is up to date does not miss it.
        """
        oldest, size = self.oldest, self.history_bytes
        while size > history_bytes_max and oldest < self.revision - 1:
            oldest += 1
            size -= sum(version_bytes(before) for _, before in self.log[oldest])
        return oldest

    def begin_at(self, least: int) -> None:
        """Forget all history, and go on with a revision that is ``least`` or later, and new."""
        self.compact_to(self.revision)
        self.revision = self.oldest = self.begins = max(least, self.revision + 1)

    def _hand_over(self, revision: int, changes: Sequence[Change]) -> None:
        for reference in tuple(self._captures):
            capture = reference()
            if capture is not None:
                capture.keep(revision, changes)

    # --- reading ---------------------------------------------------------------------------------

    def keys_at(self, revision: int) -> list[str]:
        """Return the keys that a kept revision changed."""
        return [version[KEY] for version, _ in self.log[revision]]

    def live(self, key: str) -> Version | None:
        """Return the key as it is now, or None."""
        latest = self.latest.get(key)
        return None if latest is None or latest[VALUE] is None else latest

    def at(self, key: str, revision: int) -> Version | None:
        """Return the key as it was at a revision from ``oldest`` to ``revision``, or None.

        Costs the versions of this key that came later.
        """
        version = self.latest.get(key)
        while version is not None and version[REVISION] > revision:
            version = self._before(version)
        return None if version is None or version[VALUE] is None else version

    def _before(self, version: Version) -> Version | None:
        """Return what was there before a version, if the log still has that."""
        changes = self.log.get(version[REVISION], ())
        return next((before for changed, before in changes if changed is version), None)

    def scan(self, start: str) -> Iterator[str]:
        """Yield in order the keys from ``start`` on of which anything is kept."""
        return self._index.scan(start)

    def history(self, key: str, after: int) -> list[Version]:
        """Return the kept versions of a key later than revision ``after``, oldest first."""
        versions: list[Version] = []
        version = self.latest.get(key)
        while version is not None and version[REVISION] > after:
            # A deletion at or before oldest may linger behind a later version; it says nothing.
            if version[VALUE] is not None or version[REVISION] > self.oldest:
                versions.append(version)
            version = self._before(version)
        versions.reverse()
        return versions

    # --- as a whole ------------------------------------------------------------------------------

    def capture(self) -> Capture:
        """Return all that is kept, as of this moment. Costs a reference per 512 to 1,024 keys.

        There may be several at a time. What a capture costs the store ends when it is dropped.
        """
        capture = Capture(self, self._index.capture())
        self._captures.append(weakref.ref(capture, self._captures.remove))
        return capture


class Capture:
    """A store as of one moment, while the store goes on. Read ``base``, then ``log``, each once.

    Args:
        store: Asked for what it still keeps.
        blocks: The keys of which anything was kept, in order.

    Attributes:
        revision: The store's, then.
        oldest: The store's, then.
        keep_revisions: The store's ``keep``, then.
        begins: The store's, then.
    """

    def __init__(self, store: MvccStore, blocks: Sequence[Sequence[str]]) -> None:
        self.revision = store.revision
        self.oldest = store.oldest
        self.keep_revisions = store.keep
        self.begins = store.begins
        self._store = store
        self._blocks = blocks
        self._base_through = ""  # the base is read through this key
        self._log_through = store.oldest  # the log is read through this revision
        # What the store has forgotten and is not read yet: the base of keys, and changes.
        self._versions: dict[str, Version | None] = {}
        self._changes: dict[int, Sequence[Change]] = {}

    def keep(self, revision: int, changes: Sequence[Change]) -> None:
        """Keep what is still to be read, before the store forgets what came before ``changes``."""
        if self._log_through < revision <= self.revision:
            self._changes[revision] = changes
        if not self._blocks:
            return
        for version, before in changes:
            if version[KEY] > self._base_through:
                # The first time a key comes up here, what came before is still its base.
                self._versions.setdefault(version[KEY], before)

    def base(self) -> Iterator[Version]:
        """Yield the state at ``oldest`` in key order."""
        versions, at, oldest = self._versions, self._store.at, self.oldest
        for block in self._blocks:
            for key in block:
                if key in versions:
                    version = versions.pop(key)
                    if version is not None and version[VALUE] is None:
                        version = None
                else:
                    version = at(key, oldest)
                if version is not None:
                    yield version
            self._base_through = block[-1]
        self._blocks = ()
        versions.clear()

    def log(self) -> Iterator[Version]:
        """Yield every change after ``oldest``, in order."""
        for revision in range(self.oldest + 1, self.revision + 1):
            forgotten = self._changes.pop(revision, None)
            self._log_through = revision
            for version, _ in self._store.log[revision] if forgotten is None else forgotten:
                yield version
