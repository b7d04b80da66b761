"""Typed state machines, whose state, commands and queries are dataclasses.

This package implements the interface in ``paxos.core.state_machine``, including serialization and
snapshots. A command declares the state that it changes and the type that it returns::

    @dataclass(frozen=True)
    class Add(typed.Command[Total, int]):
        amount: int

        def apply(self, total: Total, at: paxos.Stamp) -> int: ...

Every replica that cannot decode a request rejects it with the same error. Values in the state are
immutable, so a shallow copy of its dictionaries and lists is a point-in-time snapshot.

A request is encoded as its class name and named fields, and a result as its value. Class names,
field names, types and defaults are therefore part of the wire format, and must not change once they
are in use. docs/state-machines.md describes what can be added, and when.
"""

from __future__ import annotations

import dataclasses
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cache
from operator import itemgetter
from types import GenericAlias
from typing import Any, Generic, NamedTuple, Protocol, TypeVar, get_args, get_origin

from paxos.core.errors import ConfigurationInvalid
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.client import Level, MachineClient
from statemachines.common.requests import AnswerInvalid, RequestInvalid
from statemachines.common.snapshot_records import cut_records, read_records
from statemachines.typed.schema import defaults_used, schema_of
from statemachines.typed.serialization import (
    ITEMS_MAX,
    Form,
    Mismatch,
    annotations_of,
    form_of,
    from_bytes,
    packer,
    to_bytes,
)

S = TypeVar("S")
R = TypeVar("R")

NOT_KNOWN = "the replicas do not know this request: they run another release of the state machine"
"""The error for every request that cannot be decoded.

It gives no details, because replicas that run different releases must produce the same result.
"""


CHUNK_BYTES_MAX = 16 * 1024
"""The size of a snapshot chunk. It is small because encoding a chunk blocks the event loop."""


class Command(ABC, Generic[S, R]):
    """A command that changes a state ``S`` and returns an ``R``. Subclass as a frozen dataclass."""

    @abstractmethod
    def apply(self, state: S, at: Stamp) -> R:
        """Change the state. To reject the command, raise ``CommandFailed`` before any change.

        This method must be deterministic. Use only the state, the command's fields and ``at``. Do
        not depend on a clock, randomness or the iteration order of a set.
        """


class Query(ABC, Generic[S, R]):
    """A query that reads an ``R`` from a state ``S``. Subclass as a frozen dataclass."""

    @abstractmethod
    def answer(self, state: S) -> R:
        """Read the state without changing it. To reject the query, raise ``CommandFailed``."""


# --- encoding of requests and results -------------------------------------------------------------


def request_bytes(request: Command[Any, Any] | Query[Any, Any]) -> bytes:
    """Encode a command or query for the state machine.

    Raises:
        RequestInvalid: A field does not match its annotation.
    """
    name = type(request).__name__
    try:
        data = to_bytes((name, form_of(type(request)).pack(request)))
    except Mismatch as fault:
        raise RequestInvalid(str(fault)) from None
    try:
        from_bytes(data, ITEMS_MAX)
    except Mismatch:
        raise RequestInvalid(f"{name} has a tuple of more than {ITEMS_MAX:,} items") from None
    return data


def _request_of(data: bytes, known: Mapping[str, Any]) -> Any:
    try:
        plain = from_bytes(data, ITEMS_MAX)
        if type(plain) is tuple and len(plain) == 2 and type(plain[0]) is str and plain[0] in known:
            return form_of(known[plain[0]]).unpack(plain[1])
    except Mismatch:
        pass
    raise CommandFailed(NOT_KNOWN)


def _find_result_form(request: type) -> Form:
    """Return the serializer for the ``R`` in ``Command[S, R]`` or ``Query[S, R]``."""
    for base in getattr(request, "__orig_bases__", ()):
        if get_origin(base) in (Command, Query):
            return form_of(get_args(base)[1])
    raise TypeError(f"{request.__qualname__} must derive from Command[state, result], or Query")


_result_form: Callable[[type], Form] = cache(_find_result_form)


# --- the machine ----------------------------------------------------------------------------------


class _Part(NamedTuple):
    """How one field of the state (a dictionary, a list or a single value) is snapshotted."""

    form: Form
    """The serializer for the value, a list item, or a dictionary's (key, value) pair."""
    items: Callable[[Any], Iterable[Any]]
    """Returns the items to serialize for the field."""
    gather: Callable[[list[Any]], Any]
    """Rebuilds the field from its deserialized items."""
    default_bytes: bytes | None
    """The encoded default of a single value. A value equal to its default is not written."""


class Machine(Generic[S]):
    """A state machine built from a state dataclass and its commands and queries.

    Each field of the state is an immutable value, or a dictionary or list of immutable values.
    Every field needs a default, and dictionaries and lists must start empty.

    Args:
        state: The dataclass of the state.
        requests: The dataclasses of its commands and queries.

    Attributes:
        state: The current state.

    Raises:
        TypeError: One of the dataclasses has a field that cannot be replicated.
    """

    def __init__(
        self, state: type[S], *requests: type[Command[S, Any]] | type[Query[S, Any]]
    ) -> None:
        self.state = state()
        self._made = state
        self._parts = _parts_of(self.state)
        named: dict[str, Any] = {each.__name__: each for each in requests}
        self._commands = {name: each for name, each in named.items() if issubclass(each, Command)}
        self._queries = {name: each for name, each in named.items() if issubclass(each, Query)}
        if len(self._commands) + len(self._queries) != len(requests):
            raise TypeError("each request must be a Command or a Query, with a unique name")
        for each in named.values():  # validate now, not at the first request
            form_of(each)
            _result_form(each)
        self._schema = {name: schema_of(each) for name, each in self._commands.items()}

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply a command and return its encoded result."""
        request = _request_of(command, self._commands)
        return to_bytes(_result_form(type(request)).pack(request.apply(self.state, at)))

    def query(self, query: bytes) -> bytes:
        """Run a query and return its encoded result."""
        request = _request_of(query, self._queries)
        return to_bytes(_result_form(type(request)).pack(request.answer(self.state)))

    def command_schema(self) -> dict[str, Any]:
        """Return a JSON description of the commands, which a node stores beside its log."""
        return self._schema

    def replay_error(self, command: bytes, previous: dict[str, Any] | None) -> str:
        """Return why a logged command would replay differently, or ``""`` if it would not.

        Args:
            command: The encoded command from the log.
            previous: The ``command_schema`` of the code that previously ran on this node. If it is
                None, every well-formed request other than a query is assumed to have been applied.
        """
        try:
            name, fields = from_bytes(command, ITEMS_MAX)
            if type(name) is not str or type(fields) is not dict:
                return ""
            before = {} if previous is None else defaults_used(previous[name], fields, name)
        except (KeyError, TypeError, ValueError):
            return ""  # the previous code rejected it too
        if name not in self._schema:
            is_query = previous is None and name in self._queries
            return "" if is_query else f"there is no command named {name!r}"
        try:
            now = defaults_used(self._schema[name], fields, name)
        except Mismatch as mismatch:
            return str(mismatch)
        changed = [path for path, default in before.items() if now.get(path, default) != default]
        return f"the default of {changed[0]} has changed" if changed else ""

    def snapshot(self) -> Iterable[bytes]:
        """Capture the current state, and return chunks that are encoded lazily."""
        fields = {name: getattr(self.state, name) for name in self._parts}
        copies = {
            name: value.copy() if isinstance(value, dict | list) else value
            for name, value in fields.items()
        }
        return cut_records(self._records(copies), CHUNK_BYTES_MAX)

    def _records(self, fields: Mapping[str, Any]) -> Iterator[tuple[str, bytes]]:
        pack = packer()
        for name, (form, items, _, default_bytes) in self._parts.items():
            for item in items(fields[name]):
                data = pack(form.pack(item))
                if data != default_bytes:
                    yield name, data

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot.

        Raises:
            ConfigurationInvalid: A field in the snapshot is missing from the state class, or has a
                different type there.
            SnapshotDamaged: The chunks are not a valid snapshot.
        """
        found: dict[str, list[Any]] = {name: [] for name in self._parts}
        for name, data in read_records(chunks):
            try:
                found[name].append(self._parts[name].form.unpack(from_bytes(data)))
            except (KeyError, Mismatch):
                raise ConfigurationInvalid(
                    f"the snapshot's field {name!r} does not match {self._made.__qualname__}:"
                    " it was written by another version of the state machine"
                ) from None
        self.state = self._made(
            **{name: self._parts[name].gather(items) for name, items in found.items() if items}
        )


def _parts_of(state: Any) -> dict[str, _Part]:
    """Validate a newly constructed state, and return a ``_Part`` for each field."""
    if not dataclasses.is_dataclass(state):
        raise TypeError(f"{type(state).__qualname__} is not a dataclass")
    annotations = annotations_of(type(state))
    parts = {}
    for name in (field.name for field in dataclasses.fields(state)):
        annotation, value = annotations[name], getattr(state, name)
        kind, inner = get_origin(annotation), get_args(annotation)
        try:
            if kind in (dict, list):
                if type(value) is not kind or value:
                    raise TypeError(f"declare it as field(default_factory={kind.__name__})")
                if kind is dict:
                    parts[name] = _Part(form_of(GenericAlias(tuple, inner)), dict.items, dict, None)
                else:
                    parts[name] = _Part(form_of(inner[0]), iter, list, None)
            else:
                form = form_of(annotation)
                parts[name] = _Part(form, _one, itemgetter(0), to_bytes(form.pack(value)))
        except TypeError as error:
            raise TypeError(f"{type(state).__qualname__}.{name}: {error}") from None
    return parts


def _one(value: Any) -> Iterable[Any]:
    return (value,)


# --- clients --------------------------------------------------------------------------------------


def _result(request: Command[Any, R] | Query[Any, R], data: bytes) -> R:
    try:
        result: R = _result_form(type(request)).unpack(from_bytes(data))
        return result
    except Mismatch as fault:
        name = type(request).__name__
        raise AnswerInvalid(
            f"cannot decode the result of {name}; the replicas run a different release: {fault}"
        ) from None


class Client:
    """An async client (trio or asyncio) for a typed state machine.

    Both methods raise ``RequestInvalid`` before sending if a field does not match its annotation,
    and ``CommandFailed`` if the state machine rejects the request. Errors of the underlying
    connection propagate unchanged.

    Args:
        client: The connection to the cluster.
        machine: The name under which the cluster hosts the state machine.
    """

    def __init__(self, client: MachineClient, machine: str) -> None:
        self._client = client
        self._machine = machine

    async def submit(self, command: Command[Any, R]) -> R:
        """Apply a command exactly once, and return its result."""
        _, data = await self._client.execute(self._machine, request_bytes(command))
        return _result(command, data)

    async def read(self, query: Query[Any, R], *, level: Level = "linearizable") -> R:
        """Run a query and return its result.

        Args:
            query: The query.
            level: The read consistency level, as for ``paxos.Client.read``.
        """
        _, data = await self._client.query(self._machine, request_bytes(query), level)
        return _result(query, data)


class BlockingMachineClient(Protocol):
    """The connection interface of ``BlockingClient``, as implemented by ``paxos.blocking``."""

    def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        """Replicate a command exactly once. Return the slot and the result."""

    def query(self, machine: str, query: bytes, level: Level = "linearizable") -> tuple[int, bytes]:
        """Run a query at a read consistency level. Return the slot and the response."""


class BlockingClient:
    """A synchronous version of ``Client``. Each method blocks until the request finishes.

    Args:
        client: A connection from ``paxos.blocking``.
        machine: The name under which the cluster hosts the state machine.
    """

    def __init__(self, client: BlockingMachineClient, machine: str) -> None:
        self._client = client
        self._machine = machine

    def submit(self, command: Command[Any, R]) -> R:
        """Apply a command exactly once, and return its result."""
        _, data = self._client.execute(self._machine, request_bytes(command))
        return _result(command, data)

    def read(self, query: Query[Any, R], *, level: Level = "linearizable") -> R:
        """Run a query and return its result; see ``Client.read``."""
        _, data = self._client.query(self._machine, request_bytes(query), level)
        return _result(query, data)
