"""The user's queries and watches, and the record of which watches need a poll."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, cast

from paxos.core.state_machine import CommandFailed, RetryLater
from statemachines.common.stopping import STOP_REQUEST, StopPoints
from statemachines.common.watch_index import WatchIndex
from statemachines.typed.active_version import ActiveVersion
from statemachines.typed.requests.base import adapt_result, decode, get_codec
from statemachines.typed.requests.calls import run_query, takes_version
from statemachines.typed.requests.rejections import raise_tagged_error
from statemachines.typed.store.base import Store

_IDLE_WATCHES_MAX = 1024  # one for each different set of kinds that workers have


class PendingWatches:
    """The watches that a replica has polled. This is local, and not replicated.

    Attributes:
        index: The watches that the replica must poll again.
        idle: The outbox watches that have found no task since the last one was enqueued, so they
            need no poll.
    """

    def __init__(self) -> None:
        self.index = WatchIndex()
        self.idle: set[bytes] = set()

    def mark_idle(self, watch: bytes) -> None:
        """Skip the polls of an outbox watch until a task is enqueued."""
        if len(self.idle) < _IDLE_WATCHES_MAX:
            self.idle.add(watch)

    def wake_idle(self) -> None:
        """Poll the outbox watches again."""
        while self.idle:
            self.index.mark_dirty(self.idle.pop())


def answer(
    version: ActiveVersion,
    store: Store,
    classes: Mapping[str, Any],
    name: str,
    fields: Any,
    is_format_2: bool,
) -> bytes | None:
    """Return the encoded result of a request of one of ``classes``, given the output of ``parse``.

    It is None if a watch has no event.
    """
    try:
        request = decode(name, fields, is_format_2, classes)
        codec = get_codec(type(request))
        convert = codec.add_result_defaults if is_format_2 else None
        if codec.returns_datetimes:
            convert = adapt_result(fields, convert)
        stop_points = None
        if (stop := STOP_REQUEST.get()) is not None:
            place = version.generation.place_query
            stop_points = StopPoints(stop, lambda: place(name.encode()).allows_thread)
        if takes_version(type(request)):
            return store.read(run_query, request, convert, version.number, stop_points)
        return read_guarded(version, store, run_query, request, convert, None, stop_points)
    except CommandFailed as error:
        if isinstance(error, RetryLater) and classes is version.watches:
            return None  # it is polled again after the switch
        if is_format_2:
            raise_tagged_error(error)
        raise


def read_guarded[R](
    version: ActiveVersion, store: Store, function: Callable[..., R], *arguments: Any
) -> R:
    """Call a function with the state. It must not read the fields that are not in force."""
    if version.pending_fields is None:
        return store.read(function, *arguments)
    return cast("R", store.read(version.pending_fields.run, function, *arguments))
