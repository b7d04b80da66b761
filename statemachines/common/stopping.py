"""Stop points: the scans of the state at which a slow query or a canceled rehearsal may end.

Another thread only sets a flag. The call's own thread reads it during a scan, and raises
``Interrupted`` there like any other exception. A command has no stop points.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextvars import ContextVar
from itertools import chain, islice
from typing import TypeVar

from paxos.core.errors import Interrupted

T = TypeVar("T")

ITEMS_PER_CHECK_MAX = 64


class StopRequest:
    """A node's request that one call should end.

    Attributes:
        is_set: Any thread may set it.
        has_stopped: Whether ``Interrupted`` was raised. If the call returns all the same, it has
            caught the exception, and its result must be discarded.
    """

    is_set = False
    has_stopped = False


STOP_REQUEST: ContextVar[StopRequest | None] = ContextVar("stop_request", default=None)
"""Set by a node around a call that it can repeat or do without."""


class StopPoints:
    """The stop points of one call.

    Args:
        request: The node's request.
        may_stop: Whether the call's code tolerates the exception. That is costly to find out, so
            it is called only once the request is set.
    """

    __slots__ = ("_may_stop", "_request")

    def __init__(self, request: StopRequest, may_stop: Callable[[], bool]) -> None:
        self._request = request
        self._may_stop: Callable[[], bool] | None = may_stop

    def check(self) -> None:
        """Raise ``Interrupted`` if the call should and may stop."""
        if self._request.is_set and self._may_stop is not None:
            # Only once, so that cleanup code and a loop that retries can read the state.
            may_stop, self._may_stop = self._may_stop, None
            if may_stop():
                self._request.has_stopped = True
                raise Interrupted

    def between(self, items: Iterator[T], count: int) -> Iterator[T]:
        """Return the same ``count`` items, with stop points between them."""
        return chain.from_iterable(self._batches(items, count))

    def _batches(self, items: Iterator[T], count: int) -> Iterator[Iterator[T]]:
        size = 1  # at first, because the call may spend long on each of a few items
        while count > 0:
            self.check()
            yield islice(items, size)
            count -= size
            if size < ITEMS_PER_CHECK_MAX:
                size *= 2
        yield items  # it may still raise an error, for example because its size has changed
