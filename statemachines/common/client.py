"""The connection interface that state machine clients depend on.

Typed clients call these protocols, and cluster connections implement them. They are independent of
the state machine, the event loop and the network.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Literal, NamedTuple, Protocol

from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed
from paxos.error_texts import UnknownMachine, parse_failure

Level = Literal["linearizable", "session", "local"]

Undo = Callable[[bytes], Sequence[bytes]]
"""Maps a command's response to the commands that release whatever that command acquired."""


class MachineClient(Protocol):
    """A connection to a cluster. Each method returns ``(slot, response)``.

    All methods raise ``CommandFailed`` with the state machine's message if it rejects the request.
    The implementation raises its own errors if the cluster refuses the request or the outcome is
    unknown.
    """

    async def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        """Replicate a command exactly once, and return the result of applying it."""

    async def query(
        self, machine: str, query: bytes, level: Level = "linearizable"
    ) -> tuple[int, bytes]:
        """Query the state machine at the given read consistency level."""

    async def watch_once(self, machine: str, query: bytes) -> tuple[int, bytes]:
        """Send a watch query, and wait until the state machine has an event to report."""


class UndoCapableClient(MachineClient, Protocol):
    """A connection that can undo a cancelled command. All built-in connections can."""

    async def execute_or_undo(self, machine: str, command: bytes, undo: Undo) -> tuple[int, bytes]:
        """Like ``execute``, but undo the command if the call is cancelled.

        A cancelled call waits briefly for the response, passes it to ``undo``, and submits the
        commands that ``undo`` returns.
        """


class BatchOutcome(NamedTuple):
    """What became of commands that were in flight together.

    Attributes:
        outcomes: For each, what ``execute`` would have returned or raised.
        elapsed_s: How long they took, or 0 if the connection does not measure that.
        timeout_s: How long they were allowed to take.
    """

    outcomes: list[tuple[int, bytes] | PaxosError]
    elapsed_s: float = 0.0
    timeout_s: float = 0.0


class BatchingClient(MachineClient, Protocol):
    """A connection that keeps several commands in flight, as the trio and asyncio clients do."""

    async def _execute_batch(self, machine: str, commands: Sequence[bytes]) -> BatchOutcome: ...

    async def _sleep(self, seconds: float) -> None: ...


class PipelinedQueryClient(MachineClient, Protocol):
    """A connection that can send a query outside a coroutine. All built-in connections can."""

    def start_query(self, machine: str, query: bytes) -> Callable[[], Awaitable[tuple[int, bytes]]]:
        """Send a linearizable query now, and return a function that awaits its result.

        The result reflects no command that is submitted later on this connection.
        """


class BoundedStalenessClient(MachineClient, Protocol):
    """A connection that supports bounded-staleness reads. All built-in connections do."""

    async def query(
        self,
        machine: str,
        query: bytes,
        level: Level = "linearizable",
        max_age: float | None = None,
    ) -> tuple[int, bytes]:
        """Run a query. ``max_age`` is the maximum acceptable staleness in seconds.

        If ``max_age`` is given, the result's ``age`` attribute is an upper bound on its staleness.
        """


async def machine_names(client: MachineClient) -> list[str]:
    """Return the names of the cluster's state machines."""
    try:
        await client.query("?", b"", "local")
    except CommandFailed as failure:  # a node lists them in this error, and nowhere else
        if isinstance(cause := parse_failure(failure), UnknownMachine):
            return cause.known_machines
    return []
