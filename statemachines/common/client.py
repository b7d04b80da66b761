"""What a state machine's client needs of a connection to a cluster.

The port that typed clients stand on and connections implement. It knows no machine, no event loop
and no network.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Literal, Protocol

Level = Literal["linearizable", "session", "local"]

Undo = Callable[[bytes], Sequence[bytes]]
"""Given the answer to a command, returns the commands that release what it acquired."""


class MachineClient(Protocol):
    """What the client needs of a connection to a cluster. Each returns (slot, answer).

    All three raise ``CommandFailed`` with the state machine's text when it refused, and whatever
    the implementation has for requests that ended refused or unknown.
    """

    async def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        """Replicate a command, exactly once, and return what applying it gave."""

    async def query(
        self, machine: str, query: bytes, level: Level = "linearizable"
    ) -> tuple[int, bytes]:
        """Ask the state machine at a read level."""

    async def watch_once(self, machine: str, query: bytes) -> tuple[int, bytes]:
        """Ask a watchable state machine, and wait until it has something to tell."""


class UndoingClient(MachineClient, Protocol):
    """A connection that can undo a cancelled command, as those of this library can."""

    async def execute_or_undo(self, machine: str, command: bytes, undo: Undo) -> tuple[int, bytes]:
        """As ``execute``. If cancelled, wait briefly for the answer, and submit its ``undo``."""


class AgedClient(MachineClient, Protocol):
    """A connection that can ask for answers of a bounded age, as those of this library can."""

    async def query(
        self,
        machine: str,
        query: bytes,
        level: Level = "linearizable",
        max_age: float | None = None,
    ) -> tuple[int, bytes]:
        """Ask likewise; with ``max_age``, in seconds, what is returned has an ``age`` too."""
