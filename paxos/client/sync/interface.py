"""The interface of the blocking client, as its wrappers use it.

The client creates the wrappers, such as ``client.tasks``, so they cannot import its class.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from paxos.client.bridge.thread import ClientThread
    from paxos.client.freshness import Answer, LevelName
    from paxos.client.leases import Leases
    from paxos.core.client.events import Done, Outcome
    from paxos.core.ids import Slot
    from statemachines.recipes.protocols import Cleanup


class BlockingClient(Protocol):
    """The methods of ``paxos.blocking.Client`` that its wrappers call."""

    @property
    def leases(self) -> Leases:
        """The lease keeper, which runs in the client thread."""

    def submit(self, machine: str, command: bytes, *, timeout: float | None = None) -> Done:
        """Submit a command and wait for its result."""

    def execute(self, machine: str, command: bytes) -> tuple[Slot, bytes]:
        """Like ``submit``, but return ``(slot, result)``."""

    def read(
        self,
        machine: str,
        query: bytes,
        *,
        level: LevelName = ...,
        max_age: float | None = None,
        timeout: float | None = None,
    ) -> Answer:
        """Query a state machine."""

    def query(
        self, machine: str, query: bytes, level: LevelName = ..., max_age: float | None = None
    ) -> tuple[Slot, bytes]:
        """Like ``read``, with the default timeout."""

    def read_many(
        self, machine: str, queries: Sequence[bytes], *, level: LevelName = ...
    ) -> list[Outcome]:
        """Send several queries at once."""

    def watch_once(
        self, machine: str, query: bytes, *, timeout: float | None = None
    ) -> tuple[Slot, bytes]:
        """Wait until a state machine has an event for ``query``."""

    def read_barrier(self, *, timeout: float | None = None) -> Slot:
        """Perform a read barrier and return its slot."""

    def members_status(self, *, timeout: float | None = None) -> dict[str, dict[str, Any]]:
        """Fetch the status of every member."""

    def wait_for_cleanup(self, cleanup: Cleanup) -> None:
        """Wait briefly for the cleanup of an interrupted recipe."""

    def _client_thread(self) -> ClientThread: ...
