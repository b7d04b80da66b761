"""Commands that acquire something, such as a lease or a task, and are undone on cancellation.

Only the response identifies the acquired resource. When the caller is cancelled, the client
therefore waits briefly for the response and then releases the resource. If no response arrives, the
resource is released when its lease expires.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol

import trio

from paxos.client.argument_checks import validate_payload
from paxos.client.bookmark import note_unknown_outcome
from paxos.client.pending_call import Callback
from paxos.core.client.events import Done, Failed, Outcome, Refused, Unknown
from paxos.core.errors import PaxosError
from paxos.core.ids import Slot
from paxos.errors import OutcomeUnknown

if TYPE_CHECKING:
    from statemachines.common.client import Undo

CLEANUP_TIMEOUT_S = 1.0
"""How long a cancelled call waits for its cleanup."""


class CommandClient(Protocol):
    """The part of the trio client that an undoable command uses; see ``paxos.Client``."""

    @property
    def connected_to(self) -> str | None:
        """The URL of the current connection, or None if there is none."""

    async def submit_many(self, machine: str, commands: Sequence[bytes]) -> list[Outcome]:
        """Submit commands, and return their outcomes."""

    def error(self, outcome: Failed | Refused | Unknown) -> PaxosError:
        """Return the exception for ``outcome``."""

    def _begin_commands(
        self, machine: str, commands: Sequence[bytes], callback: Callback, timeout: float | None
    ) -> Sequence[int]: ...

    def _cancel(self, tokens: Sequence[int]) -> None: ...


ClientRunner = Callable[[Callable[[CommandClient], Awaitable[Any]]], Awaitable[Any]]
"""Runs a function in the event loop of the trio client, and returns its result."""


async def execute_or_undo(
    run_with_client: ClientRunner,
    machine: str,
    command: bytes,
    undo: Undo,
    timeout_s: float | None = None,
) -> tuple[Slot, bytes]:
    """Implement ``UndoCapableClient.execute_or_undo`` for trio, asyncio and plain threads."""
    request = _UndoableRequest(
        machine, validate_payload(machine, command, "command"), undo, timeout_s
    )
    try:
        done: Done = await run_with_client(request.send)
        return done.slot, done.data
    except OutcomeUnknown:
        note_unknown_outcome()
        raise
    except Exception, GeneratorExit:
        raise  # there is nothing to undo, or this coroutine may not await
    except BaseException:
        note_unknown_outcome()
        with suppress(PaxosError):  # the client is closed; the cancellation is raised instead
            await run_with_client(request.abandon)
        raise


class _UndoableRequest:
    """An undoable command. ``send`` and ``abandon`` run in the client's loop, in either order."""

    def __init__(self, machine: str, command: bytes, undo: Undo, timeout_s: float | None) -> None:
        self._machine = machine
        self._command = command
        self._undo = undo
        self._timeout_s = timeout_s
        self._tokens: Sequence[int] = ()
        self._outcome: Outcome | None = None
        self._done = trio.Event()

    async def send(self, client: CommandClient) -> Done:
        await trio.lowlevel.checkpoint_if_cancelled()
        self._tokens = client._begin_commands(
            self._machine, [self._command], self._on_outcome, self._timeout_s
        )
        await self._done.wait()
        assert self._outcome is not None
        if isinstance(self._outcome, Done):
            return self._outcome
        raise client.error(self._outcome)

    def _on_outcome(self, _position: int, outcome: Outcome) -> None:
        self._outcome = outcome
        self._done.set()

    async def abandon(self, client: CommandClient) -> None:
        if not self._tokens:
            return  # ``send`` was cancelled before it started
        with trio.move_on_after(CLEANUP_TIMEOUT_S, shield=True):
            if client.connected_to is not None:
                await self._done.wait()
            if isinstance(self._outcome, Done):
                await client.submit_many(self._machine, self._undo(self._outcome.data))
        client._cancel(self._tokens)
