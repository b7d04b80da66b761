"""A base class for state machines that store one object of a given data type per key.

Requests are compact JSON of the form ``[operation, key, value]``, and responses are bare JSON
values. A data type consists of pure functions for its commands and its queries. A rejected command
leaves the state unchanged, and has the same error message on every replica.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

from paxos.core.state_machine import CommandFailed, Stamp

Command = Callable[[Any, Any], tuple[Any, Any]]
"""Maps (object, argument) to (new object, result), without modifying its inputs."""

Query = Callable[[Any], Any]
"""Maps an object to a query result."""


@dataclass(frozen=True, slots=True)
class DataType:
    """The type of the object stored under each key.

    Attributes:
        initial: The object of a key that was never written. All objects must be JSON values.
        commands: The operations that modify an object, by name.
        queries: The operations that read an object, by name.
    """

    initial: Any
    commands: Mapping[str, Command]
    queries: Mapping[str, Query]


class KeyedMachine:
    """A map from keys to objects of one data type. A subclass only sets ``data_type``."""

    data_type: ClassVar[DataType]

    def __init__(self) -> None:
        self._objects: dict[str, Any] = {}  # omits objects equal to the initial one

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply one operation to one key."""
        f, key, value = unpack(command)
        operation = self.data_type.commands.get(f)
        if operation is None:
            raise CommandFailed(f"no command {f!r}")
        after, result = operation(self._get_object(key), value)
        if after == self.data_type.initial:
            self._objects.pop(key, None)
        else:
            self._objects[key] = after
        return pack(result)

    def query(self, query: bytes) -> bytes:
        """Read one key."""
        f, key, _ = unpack(query)
        operation = self.data_type.queries.get(f)
        if operation is None:
            raise CommandFailed(f"no query {f!r}")
        return pack(operation(self._get_object(key)))

    def snapshot(self) -> Iterator[bytes]:
        """Return one chunk per stored key, in key order, unaffected by later commands.

        Objects are replaced rather than modified, so a shallow copy is enough.
        """
        return _snapshot_chunks(dict(self._objects))

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot."""
        self._objects = dict(json.loads(chunk) for chunk in chunks)

    def _get_object(self, key: str) -> Any:
        return self._objects.get(key, self.data_type.initial)


def _snapshot_chunks(objects: Mapping[str, Any]) -> Iterator[bytes]:
    for key in sorted(objects):
        yield pack([key, objects[key]])


def pack(value: Any) -> bytes:
    """Encode a value as compact JSON, identically on every replica."""
    return json.dumps(value, separators=(",", ":")).encode()


def unpack(data: bytes) -> tuple[str, str, Any]:
    """Decode a command or query into its operation, key and value.

    Raises:
        CommandFailed: The bytes are not in that format.
    """
    try:
        fields = json.loads(data)
    except ValueError, RecursionError:
        fields = None
    if not isinstance(fields, list) or len(fields) != 3:
        raise CommandFailed("not [operation, key, value] in JSON")
    f, key, value = fields
    if not isinstance(f, str) or not isinstance(key, str):
        raise CommandFailed("not [operation, key, value] in JSON")
    return f, key, value
