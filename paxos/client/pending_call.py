"""Who waits for how a request ends: a task, or a callback.

Knows nothing of requests; whoever has them tells each waiter once.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from trio.lowlevel import Abort, current_task, reschedule

from paxos.core.client_events import Outcome

Callback = Callable[[int, Outcome], None]
"""Called in the client's task with a command's position and how it ended. Must not block."""


class Threads(Protocol):
    """Other threads, for which a client works."""

    @property
    def are_alone(self) -> bool:
        """Whether nothing else in the client's event loop waits for its turn."""

    def begin_pass(self) -> None:
        """The client has woken up, and is about to tell who was answered."""

    def begin_all(self) -> None:
        """Give the client what they have asked for since the last pass."""

    def end_pass(self) -> float:
        """The client has sent all there was, and is about to wait: at most until what this says."""


class AwaitedCall:
    """A task that waits for one request.

    Args:
        forget: Called with this if the task is cancelled first.
        item: Its command or query.

    Attributes:
        item: As given.
        task: Who waits.
        token: Of the request, once there is one.
        outcome: How it has ended.
    """

    __slots__ = ("_forget", "item", "outcome", "task", "token")

    def __init__(self, forget: Callable[[AwaitedCall], None], item: bytes) -> None:
        self._forget = forget
        self.task = current_task()
        self.item = item
        self.token = 0
        self.outcome: Outcome | None = None

    def __call__(self, _: object) -> Abort:
        """Take note that the task is cancelled: for ``wait_task_rescheduled``."""
        self._forget(self)
        return Abort.SUCCEEDED


Waiting = tuple[Callback, int] | AwaitedCall


def tell(waiting: Waiting, outcome: Outcome) -> None:
    """Tell whoever waits; a callback also the position that stands beside it."""
    if isinstance(waiting, AwaitedCall):
        waiting.outcome = outcome
        reschedule(waiting.task)
    else:
        callback, position = waiting
        callback(position, outcome)
