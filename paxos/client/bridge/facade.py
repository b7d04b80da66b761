"""The callback-based methods that the asyncio and blocking clients share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any

from paxos.client.argument_checks import check_many
from paxos.client.bridge.requests import Commands, Queries
from paxos.client.client import Callback, LevelName
from paxos.client.freshness import freshness
from paxos.core.client_events import Refused


class ClientFacade(ABC):
    """A mixin that provides ``submit_nowait`` and ``read_nowait``.

    The asyncio client runs callbacks in the asyncio loop. The blocking client runs them in the
    client thread, where they must not make blocking client calls, because that would deadlock.
    """

    __slots__ = ()

    def submit_nowait(
        self,
        machine: str,
        commands: Sequence[bytes],
        callback: Callback,
        *,
        timeout: float | None = None,
    ) -> None:
        """Submit commands without waiting. ``callback`` gets each one's index and outcome."""
        check_many(machine, commands, "command")
        self._begin_many(Commands(machine, timeout, plain=True), commands, callback)

    def read_nowait(
        self,
        machine: str,
        queries: Sequence[bytes],
        callback: Callback,
        *,
        level: LevelName = "linearizable",
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> None:
        """Send queries without waiting. ``callback`` is called as in ``submit_nowait``."""
        check_many(machine, queries, "query")
        wanted = freshness(level, max_age)
        self._begin_many(Queries(machine, timeout, wanted, plain=True), queries, callback)

    @abstractmethod
    def _begin_many(
        self, to: Commands | Queries, items: Sequence[bytes], callback: Callback
    ) -> None: ...


def call_back(callback: Callback, position: int, value: Any, error: BaseException | None) -> None:
    """Pass the outcome of the request at ``position`` to ``callback``."""
    callback(position, value if error is None else Refused(str(error)))
