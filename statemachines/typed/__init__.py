"""State machines of dataclasses: the state, its commands and its queries. The bytes are made here.

    class Add(typed.Command[Total, int]):  # a frozen dataclass: what it changes, what it returns
        amount: int

        def apply(self, total: Total, at: paxos.Stamp) -> int: ...

Stands on the port of ``paxos.core.state_machine``, and is one of its machines. It guards that every
replica that lacks a request refuses it alike, and that a snapshot is of the moment of its call: the
values of a state cannot be changed in place, so that a copy of its dictionaries holds it still.

A request is written as its name and its fields by name, a result as its value. So names of requests
and fields, types and defaults are a format: once used, they stay. What may be added, and when, is
in docs/state-machines.md.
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
"""For everything that cannot be read. Replicas of different releases must give equal results, so it
does not say what of it they lack."""


CHUNK_BYTES_MAX = 16 * 1024
"""Of a snapshot: made in a millisecond or two, while nothing else runs on the node."""


class Command(ABC, Generic[S, R]):
    """Changes a state ``S`` and returns an ``R``. Make it a frozen dataclass."""

    @abstractmethod
    def apply(self, state: S, at: Stamp) -> R:
        """Change the state. To refuse, raise ``CommandFailed`` before anything is changed.

        Use nothing but the state, the fields and ``at``: no clock, no chance, no order of a set.
        """


class Query(ABC, Generic[S, R]):
    """Reads an ``R`` from a state ``S``. Make it a frozen dataclass."""

    @abstractmethod
    def answer(self, state: S) -> R:
        """Read the state, and change nothing. Raise ``CommandFailed`` to refuse."""


# --- requests and results as bytes ----------------------------------------------------------------


def request_bytes(request: Command[Any, Any] | Query[Any, Any]) -> bytes:
    """Return a command or query as a state machine gets it.

    Raises:
        RequestInvalid: A field is not what its annotation says.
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
    """Return the form of the ``R`` in ``Command[S, R]``."""
    for base in getattr(request, "__orig_bases__", ()):
        if get_origin(base) in (Command, Query):
            return form_of(get_args(base)[1])
    raise TypeError(f"{request.__qualname__} must derive from Command[state, result], or Query")


_result_form: Callable[[type], Form] = cache(_find_result_form)


# --- the machine ----------------------------------------------------------------------------------


class _Part(NamedTuple):
    """A field of the state: a dictionary, a list, or one value."""

    form: Form
    """Of the value; of a list's item; of a dictionary's key and value, as a pair."""
    items: Callable[[Any], Iterable[Any]]
    """Gives what is written of it, each with that form."""
    gather: Callable[[list[Any]], Any]
    """Makes it of those."""
    default_bytes: bytes | None
    """Of a value, which is not written while it is its default."""


class Machine(Generic[S]):
    """A state machine, as every replica runs one.

    The fields of a state are values that cannot be changed in place, or dictionaries and lists of
    such values. All have defaults, and dictionaries and lists are empty at first.

    Args:
        state: The dataclass of the state.
        requests: The dataclasses of its commands and queries.

    Attributes:
        state: The state.

    Raises:
        TypeError: One of them has a field that cannot be replicated.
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
            raise TypeError("each request is a Command or a Query, and has a name of its own")
        for each in named.values():  # now, not when the first one comes
            form_of(each)
            _result_form(each)
        self._schema = {name: schema_of(each) for name, each in self._commands.items()}

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply a command; return its result as bytes."""
        request = _request_of(command, self._commands)
        return to_bytes(_result_form(type(request)).pack(request.apply(self.state, at)))

    def query(self, query: bytes) -> bytes:
        """Answer a query, as bytes."""
        request = _request_of(query, self._queries)
        return to_bytes(_result_form(type(request)).pack(request.answer(self.state)))

    def command_schema(self) -> dict[str, Any]:
        """Return a JSON description of the commands, which a node stores beside its log."""
        return self._schema

    def replay_error(self, command: bytes, previous: dict[str, Any] | None) -> str:
        """Return why a logged command would not be replayed as it was applied, or ``""``.

        Args:
            command: The command, as it is in the log.
            previous: The ``command_schema`` of the code that ran last. If it is None, every
                well-formed request other than a query is assumed to have been applied.
        """
        try:
            name, fields = from_bytes(command, ITEMS_MAX)
            if type(name) is not str or type(fields) is not dict:
                return ""
            before = {} if previous is None else defaults_used(previous[name], fields, name)
        except (KeyError, TypeError, ValueError):
            return ""  # the previous code refused it too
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
        """Return the state as it is now; its chunks may be read later."""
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
        """Replace the state by that of a snapshot.

        Raises:
            ConfigurationInvalid: It has a field that this state lacks, or one of another type.
            SnapshotDamaged: The chunks are not what ``snapshot`` returned.
        """
        found: dict[str, list[Any]] = {name: [] for name in self._parts}
        for name, data in read_records(chunks):
            try:
                found[name].append(self._parts[name].form.unpack(from_bytes(data)))
            except (KeyError, Mismatch):
                raise ConfigurationInvalid(
                    f"the snapshot's field {name!r} is not one of {self._made.__qualname__}: it was"
                    " made by another release of the state machine"
                ) from None
        self.state = self._made(
            **{name: self._parts[name].gather(items) for name, items in found.items() if items}
        )


def _parts_of(state: Any) -> dict[str, _Part]:
    """Return the fields of a state that was just made."""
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
                    raise TypeError(f"make it field(default_factory={kind.__name__})")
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


# --- its clients ----------------------------------------------------------------------------------


def _result(request: Command[Any, R] | Query[Any, R], data: bytes) -> R:
    try:
        result: R = _result_form(type(request)).unpack(from_bytes(data))
        return result
    except Mismatch as fault:
        name = type(request).__name__
        raise AnswerInvalid(f"the result of {name} is of another release: {fault}") from None


class Client:
    """Sends commands and queries to a state machine, in trio and asyncio.

    Both methods raise ``RequestInvalid`` for fields of other types than their annotations, before
    anything is sent; ``CommandFailed`` with the state machine's text; and what the client raises.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the state machine.
    """

    def __init__(self, client: MachineClient, machine: str) -> None:
        self._client = client
        self._machine = machine

    async def submit(self, command: Command[Any, R]) -> R:
        """Have a command applied, exactly once; return its result."""
        _, data = await self._client.execute(self._machine, request_bytes(command))
        return _result(command, data)

    async def read(self, query: Query[Any, R], *, level: Level = "linearizable") -> R:
        """Return the answer to a query.

        Args:
            query: The query.
            level: How fresh it must be, as for ``paxos.Client.read``.
        """
        _, data = await self._client.query(self._machine, request_bytes(query), level)
        return _result(query, data)


class BlockingMachineClient(Protocol):
    """What ``BlockingClient`` needs of a connection: that of ``paxos.blocking`` has it."""

    def execute(self, machine: str, command: bytes) -> tuple[int, bytes]:
        """Replicate a command, exactly once; return the slot and what applying it gave."""

    def query(self, machine: str, query: bytes, level: Level = "linearizable") -> tuple[int, bytes]:
        """Ask the state machine at a read level; return the slot and the answer."""


class BlockingClient:
    """``Client`` for plain threads: each method returns when the request has ended.

    Args:
        client: The connection, of ``paxos.blocking``.
        machine: The name under which the cluster hosts the state machine.
    """

    def __init__(self, client: BlockingMachineClient, machine: str) -> None:
        self._client = client
        self._machine = machine

    def submit(self, command: Command[Any, R]) -> R:
        """Have a command applied, exactly once; return its result."""
        _, data = self._client.execute(self._machine, request_bytes(command))
        return _result(command, data)

    def read(self, query: Query[Any, R], *, level: Level = "linearizable") -> R:
        """Return the answer to a query; see ``Client.read``."""
        _, data = self._client.query(self._machine, request_bytes(query), level)
        return _result(query, data)
