"""Request encoding, response decoding and error mapping shared by the built-in clients.

A request that the state machine would reject regardless of its state is rejected before it is sent.
A response is either decoded completely or raises ``AnswerInvalid``. Each client defines its own
fields.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from numbers import Real
from typing import Any, cast

from msgpack import UnpackException, unpackb

from paxos.codec.packer import packer
from paxos.core.errors import PaxosError
from paxos.core.state_machine import CommandFailed
from paxos.errors import RequestInvalid as RequestInvalid
from statemachines.common.client import (
    BatchingClient,
    BatchOutcome,
    BoundedStalenessClient,
    Level,
    MachineClient,
    PipelinedQueryClient,
    Undo,
    UndoCapableClient,
)


class AnswerInvalid(ValueError):
    """The response cannot be decoded: the node runs a different version or state machine."""


def check(validator: Callable[..., object], *arguments: object) -> None:
    """Run a state machine's validator on the client, raising ``RequestInvalid`` on failure."""
    try:
        validator(*arguments)
    except CommandFailed as failure:
        raise RequestInvalid(str(failure)) from None


def as_name_tuple(values: Iterable[str]) -> tuple[str, ...]:
    """Return keys, IDs or prefixes as a tuple. A single string becomes a one-item tuple."""
    return (values,) if isinstance(values, str) else tuple(values)


def check_seconds(value: object, name: str) -> None:
    """Validate that the argument called ``name`` is a number of seconds.

    Raises:
        TypeError: The value is not a number; for example, it is a string or a timedelta.
    """
    if type(value) is not float and not isinstance(value, int | Real):  # fast path for float
        raise TypeError(f"{name} is a number of seconds, such as 2.5, not {value!r}")


def request(format_id: int, kind: int, *fields: object) -> bytes:
    """Encode a command or query in format ``format_id``."""
    return packer.pack((format_id, kind, *fields))


def unpack_response(data: bytes, count: int, format_id: int, machine: str) -> tuple[Any, ...]:
    """Decode a response in the given format, and return the ``count`` fields after its ID."""
    try:
        fields = unpackb(data, use_list=False, max_map_len=0, max_ext_len=0)
    except UnpackException, ValueError, TypeError, OverflowError, RecursionError:
        fields = None
    if type(fields) is not tuple or len(fields) != count + 1 or fields[0] != format_id:
        raise AnswerInvalid(f"invalid response: expected format {format_id} of {machine}")
    return fields[1:]


def expect_list(items: object) -> tuple[Any, ...]:
    """Validate that a response field is a list, and return it."""
    if type(items) is not tuple:
        raise AnswerInvalid("invalid response: expected a list")
    return items


def expect_row(items: object, count: int) -> tuple[Any, ...]:
    """Validate that a response item has ``count`` fields, and return it."""
    if type(items) is not tuple or len(items) != count:
        raise AnswerInvalid(f"invalid response: expected an item with {count} fields")
    return items


def response_staleness_s(response: tuple[int, bytes]) -> float | None:
    """Return a response's maximum staleness in seconds, or None if the read had no ``max_age``."""
    age: float | None = getattr(response, "age", None)
    return age


class MachineCaller:
    """A wrapper that sends requests to one state machine and raises typed errors for failures.

    Args:
        client: The connection.
        machine: The name of the state machine.
        convert_error: Converts a ``CommandFailed`` to a more specific subclass, based on its
            message.
    """

    def __init__(
        self,
        client: MachineClient,
        machine: str,
        convert_error: Callable[[CommandFailed], CommandFailed],
    ) -> None:
        self._client = client
        self._machine = machine
        self._convert_error = convert_error

    async def execute(self, command: bytes) -> tuple[int, bytes]:
        """Replicate and apply a command. Return the slot and the result."""
        try:
            return await self._client.execute(self._machine, command)
        except CommandFailed as failure:
            raise self._convert_error(failure) from None

    async def execute_batch(self, commands: Sequence[bytes]) -> BatchOutcome:
        """Apply commands in order, and in one round trip if the connection supports that."""
        if hasattr(type(self._client), "_execute_batch"):  # see ``execute_or_undo``
            batch = await cast(BatchingClient, self._client)._execute_batch(self._machine, commands)
        else:
            batch = BatchOutcome([])
            for command in commands:
                try:
                    batch.outcomes.append(await self._client.execute(self._machine, command))
                except PaxosError as error:
                    batch.outcomes.append(error)
        return batch._replace(
            outcomes=[
                self._convert_error(each) if isinstance(each, CommandFailed) else each
                for each in batch.outcomes
            ]
        )

    async def sleep(self, seconds: float) -> None:
        """Wait in the connection's event loop. Only one whose batches have a timeout can."""
        await cast(BatchingClient, self._client)._sleep(seconds)

    async def execute_or_undo(self, command: bytes, undo: Undo) -> tuple[int, bytes]:
        """Like ``execute``, but undo a cancelled call if the connection supports that."""
        # Look up the method on the type, not the instance. A wrapper may forward unknown attributes
        # to its inner connection, and the call would then bypass the wrapper.
        if not hasattr(type(self._client), "execute_or_undo"):
            return await self.execute(command)
        try:
            client = cast(UndoCapableClient, self._client)
            return await client.execute_or_undo(self._machine, command, undo)
        except CommandFailed as failure:
            raise self._convert_error(failure) from None

    async def query(
        self, query: bytes, level: Level, max_age: float | None = None
    ) -> tuple[int, bytes]:
        """Run a query at a read level or with bounded staleness. Return the slot and the response.

        Pass the result to ``response_staleness_s`` to get its staleness.
        """
        try:
            if max_age is None:
                return await self._client.query(self._machine, query, level)
            client = cast(BoundedStalenessClient, self._client)
            return await client.query(self._machine, query, level, max_age)
        except CommandFailed as failure:
            raise self._convert_error(failure) from None

    def start_query(self, query: bytes) -> Callable[[], Awaitable[tuple[int, bytes]]]:
        """Send a linearizable query now if the connection can, and return a function to await it.

        After an error, the next call of that function sends the query again.
        """
        pending = None
        if hasattr(type(self._client), "start_query"):  # on the type, as in ``execute_or_undo``
            pending = cast(PipelinedQueryClient, self._client).start_query(self._machine, query)

        async def await_result() -> tuple[int, bytes]:
            nonlocal pending
            if pending is None:
                return await self.query(query, "linearizable")
            try:
                return await pending()
            except Exception as error:
                pending = None
                if isinstance(error, CommandFailed):
                    raise self._convert_error(error) from None
                raise

        return await_result

    async def watch(self, query: bytes) -> tuple[int, bytes]:
        """Wait for the next watch event. Return the slot and the response."""
        try:
            return await self._client.watch_once(self._machine, query)
        except CommandFailed as failure:
            raise self._convert_error(failure) from None
