"""Requests whose end a callback is told: the same for each client that another thread runs."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any

from paxos.client.argument_checks import check_many
from paxos.client.bridge.requests import Commands, Queries
from paxos.client.client import Callback, LevelName
from paxos.client.freshness import freshness
from paxos.core.client_events import Refused


class CallsBack(ABC):
    """Where ``callback`` is called: in the asyncio loop, or for plain threads in the client's own.

    In the client's own thread it must not call the client: nobody would be left to answer.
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
        """Submit commands and return at once; ``callback`` is called as each ends."""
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
        """Ask and return at once; ``callback`` is called as by ``submit_nowait``."""
        check_many(machine, queries, "query")
        wanted = freshness(level, max_age)
        self._begin_many(Queries(machine, timeout, wanted, plain=True), queries, callback)

    @abstractmethod
    def _begin_many(
        self, to: Commands | Queries, items: Sequence[bytes], callback: Callback
    ) -> None: ...


def call_back(callback: Callback, position: int, value: Any, error: BaseException | None) -> None:
    """Tell a callback how the request at ``position`` ended."""
    callback(position, value if error is None else Refused(str(error)))
