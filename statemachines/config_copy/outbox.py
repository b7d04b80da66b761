"""Writes of a site that wait for its cluster, and what they make of the copy until it has them.

It owns their order, and on what each stands: for every key that a write touched, its *base*, which
is the revision of the key that was seen, or the waiting write that had made it. It knows no
cluster: whoever sends them up says what became of each. It guards that nothing stands on a value
that the cluster did not take, and that a write is shown until the copy itself has it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from statemachines.common.fields import Fields
from statemachines.edge_config.format import WAITING
from statemachines.edge_config.mvcc import REVISION, VALUE, Version

WRITES_MAX: Final = 10_000
BYTES_MAX: Final = 4 * 1024 * 1024
"""What may wait: as much as one answer may hold beside what is agreed."""

Change = tuple[str, bytes | None, str]
"""A key, its new value (None: it is deleted), and the value's content type."""


@dataclass(slots=True)
class Write:
    """One write, of one or more keys, which go up together or not at all.

    Attributes:
        number: Rises, and is never used again.
        mark: Hash of its slot, time and command. Equal writes in one batch share it; together with
            ``number`` it is unique, also among copies of this site's directory.
        time: When it was made, microseconds since the Unix epoch.
        changes: What it changes.
        is_plain: Whether it only writes. One that also asks or reads stands or falls with that.
        bases: By key, on what it stands; None on a value that the cluster did not take.
        judged: The revision at which the cluster has it; 0 while it waits.
    """

    number: int
    mark: bytes
    time: int
    changes: tuple[Change, ...]
    is_plain: bool
    bases: dict[str, int | None] = field(default_factory=dict)
    judged: int = 0

    @property
    def size(self) -> int:
        """Its bytes, as they count against ``BYTES_MAX``."""
        return sum(len(key) + len(value or b"") for key, value, _ in self.changes)


class Outbox:
    """What waits, and what was judged and is not in the copy yet. Replicated.

    Attributes:
        given: The number of the last write.
        before: The mark of the last write that was judged, as the cluster has it; None for none.
        shown: By key, what is to be shown over the copy.
    """

    def __init__(self) -> None:
        self.given = 0
        self.before: bytes | None = None
        self.shown: dict[str, Version] = {}
        self._writes: dict[int, Write] = {}
        # Of these, so that coming back costs the same for each write, however many wait:
        self._judged: dict[int, Write] = {}
        self._standing: dict[int, list[Write]] = {}  # by the number of the write they stand on
        self._by_key: dict[str, list[int]] = {}
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._writes)

    @property
    def is_full(self) -> bool:
        """Whether no further write may wait."""
        return len(self._writes) >= WRITES_MAX or self._bytes >= BYTES_MAX

    @property
    def head(self) -> Write | None:
        """The first write that waits."""
        return next((write for write in self._writes.values() if not write.judged), None)

    @property
    def waiting(self) -> int:
        """How many writes wait."""
        return len(self._writes) - len(self._judged)

    def version(self, change: Change, time: int) -> Version | None:
        """Return a key as the next write leaves it."""
        key, value, content_type = change
        at = WAITING + self.given + 1
        return None if value is None else (key, value, content_type, at, at, 1, time)

    def base(self, key: str, agreed: Version | None) -> int:
        """Return on what a write of ``key`` stands that is made now.

        Args:
            key: The key.
            agreed: What the copy has of it.
        """
        numbers = self._by_key.get(key)
        if not numbers:
            return 0 if agreed is None else agreed[REVISION]
        write = self._writes[numbers[-1]]
        if not write.judged:
            return WAITING + write.number
        return 0 if self.shown[key][VALUE] is None else write.judged

    def add(
        self,
        mark: bytes,
        time: int,
        changes: Sequence[Change],
        bases: Mapping[str, int],
        *,
        is_plain: bool,
    ) -> int:
        """Let a write wait; return the revision that its keys are shown at."""
        self.given += 1
        self._put(Write(self.given, mark, time, tuple(changes), is_plain, dict(bases)))
        return WAITING + self.given

    def end(self, number: int, revision: int | None, before: bytes) -> None:
        """The cluster has a write at ``revision``, or (None) something else in its place."""
        self.before = before
        write = self._writes.get(number)
        if write is None or write.judged:
            return
        gone = {key for key, value, _ in write.changes if value is None}
        for other in self._standing.pop(number, ()):
            for key, base in other.bases.items():
                if base == WAITING + number:
                    other.bases[key] = 0 if revision is not None and key in gone else revision
        if revision is None:
            self._drop(write)
        else:
            write.judged = revision
            self._judged[number] = write

    def followed(self, revision: int) -> None:
        """The copy is at ``revision``: what the cluster had by then needs no showing."""
        for write in [each for each in self._judged.values() if each.judged <= revision]:
            self._drop(write)

    def _put(self, write: Write) -> None:
        self._writes[write.number] = write
        self._bytes += write.size
        if write.judged:
            self._judged[write.number] = write
        for base in write.bases.values():
            if base is not None and base > WAITING:
                self._standing.setdefault(base - WAITING, []).append(write)
        for key, _, _ in write.changes:
            self._by_key.setdefault(key, []).append(write.number)
            self._show(key)

    def _drop(self, write: Write) -> None:
        del self._writes[write.number]
        self._judged.pop(write.number, None)
        self._bytes -= write.size
        for key, _, _ in write.changes:
            self._by_key[key].remove(write.number)
            self._show(key)

    def _show(self, key: str) -> None:
        numbers = self._by_key[key]
        if not numbers:
            del self._by_key[key], self.shown[key]
            return
        write = self._writes[numbers[-1]]
        _, value, content_type = next(each for each in write.changes if each[0] == key)
        at = WAITING + write.number
        version = 0 if value is None else 1
        self.shown[key] = key, value, content_type, at, at, version, write.time

    # --- snapshots --------------------------------------------------------------------------------

    def records(self) -> list[Fields]:
        """Return everything as records: the first says how many follow."""
        head = (self.given, self.before, len(self._writes))
        return [
            head,
            *(
                (w.number, w.mark, w.time, w.changes, w.is_plain, tuple(w.bases.items()), w.judged)
                for w in self._writes.values()
            ),
        ]

    @classmethod
    def restored(cls, records: Iterator[Fields]) -> Outbox:
        """Return what ``records`` was of; takes as many of them as that gave."""
        made = cls()
        made.given, made.before, count = next(records)
        for _ in range(count):
            number, mark, time, changes, is_plain, bases, judged = next(records)
            made._put(Write(number, mark, time, changes, is_plain, dict(bases), judged))
        return made
