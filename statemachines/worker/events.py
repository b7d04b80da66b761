"""Worker events for observers, and tracking of the worker's connectivity to the cluster.

The connectivity flag is used only to emit events and to skip optional requests. Correctness must
never depend on it, because a request that got no response may still have been applied.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, Literal, TypeVar

import trio

from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed
from paxos.error_texts import OtherCluster
from paxos.errors import ConnectionDenied

RETRY_DELAY_S: Final = 0.5
"""The seconds to wait before retrying a request when the cluster is unreachable."""

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class WorkerEvent:
    """An event in a worker's life cycle.

    Attributes:
        what: The event type. "registered": the node registered. "claimed", "done" and "failed": the
            task log recorded that step. "lost": the claim ended before the task's result was
            accepted. "refused": the task log rejected the report. "given back": this node could not
            run the task. "unable": the node is pausing because it cannot run tasks. "cut off" and
            "back": the cluster became unreachable or reachable. "waiting": the task has waited long
            for another. "abandoned": its function is still running, and keeps its slot.
            "deferred": the task has asked to run later.
        task: The task ID, or an empty string.
        token: The claim's fencing token, or the registration for a "registered" event.
        detail: The reason, if there is one.
    """

    what: Literal[
        "registered",
        "claimed",
        "done",
        "failed",
        "lost",
        "refused",
        "given back",
        "unable",
        "cut off",
        "back",
        "waiting",
        "abandoned",
        "deferred",
    ]
    task: str = ""
    token: int = 0
    detail: str = ""


Observer = Callable[[WorkerEvent], None]
"""An event callback.

The callback runs synchronously in the worker. If it raises an exception, the worker stops.
"""


class ConnectivityTracker:
    """A tracker of whether the cluster responded to the most recent request.

    Args:
        on_event: Called with an event when the connectivity changes.
    """

    def __init__(self, on_event: Observer) -> None:
        self.is_connected = True
        self._on_event = on_event
        self._denial: ConnectionDenied | None = None
        self._denial_notifier = Notifier()

    async def fail_on_other_cluster(self) -> None:
        """Raise ``ConnectionDenied`` once the URLs lead to a cluster that the client refuses.

        Only a restart helps then, and a worker that kept retrying would look healthy.
        """
        while self._denial is None:
            await self._denial_notifier.wait()
        raise self._denial

    def mark_disconnected(self, error: PaxosError) -> None:
        """Record that a request got no response."""
        if isinstance(error, OtherCluster):
            self._denial = error
            self._denial_notifier.notify()
        if self.is_connected:
            self.is_connected = False
            self._on_event(WorkerEvent("cut off", detail=str(error)))

    def mark_connected(self) -> None:
        """Record that the cluster responded."""
        if not self.is_connected:
            self.is_connected = True
            self._on_event(WorkerEvent("back"))

    async def call_with_retry(self, request: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """Retry a request until the cluster responds. The request must be idempotent.

        Raises:
            CommandFailed: The state machine rejected the request.
        """
        while True:
            try:
                response = await request(*arguments)
            except CommandFailed:
                self.mark_connected()
                raise
            except PaxosError as error:
                self.mark_disconnected(error)
                await trio.sleep(RETRY_DELAY_S)
            else:
                self.mark_connected()
                return response


class Notifier:
    """An auto-reset event for a single waiter. A notification sent before ``wait`` is not lost."""

    def __init__(self) -> None:
        self._event = trio.Event()

    def notify(self) -> None:
        """Wake the waiter, or make its next ``wait`` return immediately."""
        self._event.set()

    async def wait(self) -> None:
        """Wait until ``notify`` has been called since the previous wait."""
        await self._event.wait()
        self._event = trio.Event()
