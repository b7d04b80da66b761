"""The rejected commands of one send queue, which wait for someone to dismiss them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from statemachines.common.send_format import StoredRejection

BYTES_MAX: Final = 64 * 1024 * 1024
"""The size at which a queue stops uploading. That is about 200,000 rejections.

Unlike pending commands, rejections are not compressed. Without this limit, a faulty deployment that
rejects a whole backlog would exhaust the edge's memory.
"""

OVERHEAD_BYTES: Final = 256
"""What a rejection is charged beside its command and reason, which is about its memory."""

PAGE_BYTES: Final = 1024 * 1024


class Rejections:
    """Rejections by number.

    Attributes:
        size: What they are charged, in bytes.
    """

    def __init__(self) -> None:
        self._by_number: dict[int, StoredRejection] = {}
        self.size = 0

    def __len__(self) -> int:
        return len(self._by_number)

    def __iter__(self) -> Iterator[StoredRejection]:
        return iter(self._by_number.values())

    @property
    def is_full(self) -> bool:
        """Whether some must be dismissed before the queue goes on."""
        return self.size >= BYTES_MAX

    def get(self, number: int) -> StoredRejection | None:
        """Return the rejection of a command, if there is one."""
        return self._by_number.get(number)

    def add(self, rejection: StoredRejection) -> None:
        """Add a rejection, or replace the one with its number."""
        self.dismiss([rejection.number])
        self._by_number[rejection.number] = rejection
        self.size += _size_of(rejection)

    def dismiss(self, numbers: Iterable[int] | None) -> int:
        """Remove these rejections, or all. Return how many there were."""
        before = len(self)
        for number in list(self._by_number) if numbers is None else numbers:
            if (rejection := self._by_number.pop(number, None)) is not None:
                self.size -= _size_of(rejection)
        return before - len(self)

    def page(self, after: int) -> list[StoredRejection]:
        """Return the first rejections whose numbers are above ``after``, in order."""
        page, size = [], 0
        for number in sorted(filter(after.__lt__, self._by_number)):
            page.append(self._by_number[number])
            size += _size_of(page[-1])
            if size >= PAGE_BYTES:
                break
        return page


def _size_of(rejection: StoredRejection) -> int:
    return OVERHEAD_BYTES + len(rejection.command) + len(rejection.reason)
