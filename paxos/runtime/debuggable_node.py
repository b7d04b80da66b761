"""A node in whose state machines a debugger may stop for any length of time.

Only a cluster of one may use it. Its event loop should also ``ignore_pauses``, so that no request
times out and no lease expires meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from paxos.core.ids import ClientId
from paxos.core.messages import STILL_WORKING
from paxos.runtime.node import Node
from paxos.runtime.user_code.monitor import UserCodeMonitor
from paxos.runtime.user_code.standby import Standby
from paxos.runtime.user_code.watchdog import Activity

R = TypeVar("R")


class _InlineStandby(Standby):
    """Runs every query once, in the event loop, however long it takes."""

    has_threads = False

    def run_query(self, query: Callable[[], R], client: ClientId, can_interrupt: bool) -> R:
        try:
            return super().run_query(query, client, False)
        finally:
            self.query_polls = 0  # or the next query of this kind would run on a copy


class _DebuggerMonitor(UserCodeMonitor):
    _standby_class = _InlineStandby

    def _get_activity(self) -> Activity | None:
        return None


class DebuggableNode(Node):
    """A node that never counts a call as hung, and never repeats a slow query."""

    _user_code_class = _DebuggerMonitor

    def _announce_busy(self, client: ClientId | None, started_at: float) -> None:
        """Keep every client connected. It has no other node to go to, and would repeat a query."""
        for each in self._clients:
            self._connections.reply_from_standby(each, STILL_WORKING)
