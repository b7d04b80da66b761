"""Linux's epoll, and its interface on other systems.

The poller calls epoll directly, because ``selectors`` adds more time than the system call takes.
"""

from __future__ import annotations

import select
import selectors

READABLE, WRITABLE = 0x1, 0x4
"""``EPOLLIN`` and ``EPOLLOUT``. Any other bit in an event reports an error or a hang-up."""


class SelectorEpoll:
    """The part of ``select.epoll`` that the poller uses, on the system's best selector."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self.close, self.unregister = self._selector.close, self._selector.unregister

    def fileno(self) -> int:
        """Return a descriptor that is readable while ``poll`` has events."""
        return self._selector.fileno()

    def register(self, descriptor: int, mask: int) -> None:
        """Report the events in ``mask`` for a new descriptor."""
        self._selector.register(descriptor, _selector_events(mask))

    def modify(self, descriptor: int, mask: int) -> None:
        """Replace the mask of a descriptor."""
        self._selector.modify(descriptor, _selector_events(mask))

    def poll(self, timeout_s: float, _events_max: int) -> list[tuple[int, int]]:
        """Wait for up to ``timeout_s``, and return the ready descriptors with their events."""
        return [(key.fd, _epoll_mask(events)) for key, events in self._selector.select(timeout_s)]


_BITS = ((READABLE, selectors.EVENT_READ), (WRITABLE, selectors.EVENT_WRITE))


def _selector_events(mask: int) -> int:
    return sum(event for bit, event in _BITS if mask & bit)


def _epoll_mask(events: int) -> int:
    return sum(bit for bit, event in _BITS if events & event)


def open_epoll() -> select.epoll | SelectorEpoll:
    """Return a new epoll object, or its substitute."""
    return select.epoll() if hasattr(select, "epoll") else SelectorEpoll()
