"""What the clients of all state machines that ship do alike: requests to bytes, answers from bytes.

It guards that what the state machine would refuse without looking at its state is refused before it
is sent, and that an answer is read whole or refused. Which fields there are is each client's own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from numbers import Real
from typing import Any, cast

from msgpack import Packer, UnpackException, unpackb

from paxos.core.errors import CopyableError
from paxos.core.state_machine import CommandFailed
from statemachines.common.client import AgedClient, Level, MachineClient, Undo, UndoingClient

_idle_packers: list[Callable[[object], bytes]] = []
"""To make one costs more than to use it, and two threads cannot use one at a time."""


class RequestInvalid(CopyableError, ValueError):
    """The caller asked for something no state could satisfy. Nothing was sent."""


class AnswerInvalid(ValueError):
    """A node answered what this client cannot read: it runs another version, or another machine."""


def check(what: Callable[..., object], *arguments: object) -> None:
    """Run one of the state machine's own checks on what the caller gave."""
    try:
        what(*arguments)
    except CommandFailed as failure:
        raise RequestInvalid(str(failure)) from None


def names(given: Iterable[str]) -> tuple[str, ...]:
    """Return the keys, ids or prefixes that a caller gave. A text is one, not one per letter."""
    return (given,) if isinstance(given, str) else tuple(given)


def check_seconds(value: object, name: str) -> None:
    """Refuse a duration that is no number, at the call that names it.

    Raises:
        TypeError: It is a text or a timedelta, for instance.
    """
    if type(value) is not float and not isinstance(value, int | Real):  # told faster so
        raise TypeError(f"{name} is a number of seconds, such as 2.5, not {value!r}")


def request(number: int, kind: int, *fields: object) -> bytes:
    """Return a command or query of format ``number`` as bytes."""
    try:
        pack = _idle_packers.pop()
    except IndexError:
        pack = Packer().pack
    data = pack((number, kind, *fields))
    _idle_packers.append(pack)
    return data


def answer_fields(data: bytes, count: int, number: int, machine: str) -> tuple[Any, ...]:
    """Return the ``count`` fields of an answer that stand after its format's number."""
    try:
        fields = unpackb(data, use_list=False, max_map_len=0, max_ext_len=0)
    except (UnpackException, ValueError, TypeError, OverflowError, RecursionError):
        fields = None
    if type(fields) is not tuple or len(fields) != count + 1 or fields[0] != number:
        raise AnswerInvalid(f"not an answer of {machine}, format {number}")
    return fields[1:]


def answer_list(items: object) -> tuple[Any, ...]:
    """Return a list that stands in an answer."""
    if type(items) is not tuple:
        raise AnswerInvalid("an answer holds no list where there should be one")
    return items


def answer_row(items: object, count: int) -> tuple[Any, ...]:
    """Return an item of ``count`` fields that stands in an answer."""
    if type(items) is not tuple or len(items) != count:
        raise AnswerInvalid("an answer holds something of another form")
    return items


def age_of(answer: tuple[int, bytes]) -> float | None:
    """Return how old an answer is, in seconds and at most; None if it was not asked to say."""
    age: float | None = getattr(answer, "age", None)
    return age


class Calls:
    """Calls of one state machine, whose refusals have types of their own.

    Args:
        client: The connection.
        machine: Name of the state machine.
        typed: Makes a refusal that a caller must tell apart from its text.
    """

    def __init__(
        self,
        client: MachineClient,
        machine: str,
        typed: Callable[[CommandFailed], CommandFailed],
    ) -> None:
        self._client = client
        self._machine = machine
        self._typed = typed

    async def execute(self, command: bytes) -> tuple[int, bytes]:
        """Have a command applied; return the slot and the result."""
        try:
            return await self._client.execute(self._machine, command)
        except CommandFailed as failure:
            raise self._typed(failure) from None

    async def execute_or_undo(self, command: bytes, undo: Undo) -> tuple[int, bytes]:
        """As ``execute``; a cancelled call is undone if the connection supports that."""
        # On the type: a wrapper that forwards unknown attributes must not be bypassed.
        if not hasattr(type(self._client), "execute_or_undo"):
            return await self.execute(command)
        try:
            client = cast(UndoingClient, self._client)
            return await client.execute_or_undo(self._machine, command, undo)
        except CommandFailed as failure:
            raise self._typed(failure) from None

    async def query(
        self, query: bytes, level: Level, max_age: float | None = None
    ) -> tuple[int, bytes]:
        """Ask at a read level, or for an answer of a bounded age; return the slot and the answer.

        ``age_of`` says how old it is.
        """
        try:
            if max_age is None:
                return await self._client.query(self._machine, query, level)
            client = cast(AgedClient, self._client)
            return await client.query(self._machine, query, level, max_age)
        except CommandFailed as failure:
            raise self._typed(failure) from None

    async def watch(self, query: bytes) -> tuple[int, bytes]:
        """Wait until there is something to tell; return the slot and the answer."""
        try:
            return await self._client.watch_once(self._machine, query)
        except CommandFailed as failure:
            raise self._typed(failure) from None
