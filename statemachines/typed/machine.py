"""The adapter from a state dataclass and its request classes to the state machine interface."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Generic, TypeVar

from paxos.core.state_machine import Need, Ownership, Stamp
from statemachines.typed.encoding import ITEMS_MAX, Mismatch, from_bytes, to_bytes
from statemachines.typed.hooks import Hooks
from statemachines.typed.requests import (
    Command,
    Query,
    Watch,
    index_requests,
    request_of,
    result_form,
)
from statemachines.typed.schema import defaults_used, schema_of
from statemachines.typed.state import StateCodec

S = TypeVar("S")


class Machine(Generic[S]):
    """A state machine built from a state dataclass and its commands, queries and watches.

    Each field of the state is an immutable value, or a dictionary or list of immutable values.
    Every field needs a default, and dictionaries and lists must start empty. The state class may
    define ``due`` and ``pass_time`` as in ``paxos.Timed``, and ``skip_numbers`` as in
    ``paxos.Numbered``.

    Args:
        state: The dataclass of the state.
        requests: The dataclasses of its commands, queries and watches.

    Attributes:
        state: The current state.

    Raises:
        TypeError: One of the dataclasses has a field that cannot be replicated.
    """

    def __init__(
        self,
        state: type[S],
        *requests: type[Command[S, Any]] | type[Query[S, Any]] | type[Watch[S, Any]],
    ) -> None:
        self.state = state()
        self._codec = StateCodec(state)
        indexed = index_requests(requests)
        self._commands, self._queries, self._watches = indexed
        self._hooks = Hooks(type(self.state), indexed)
        self._schema = {name: schema_of(each) for name, each in self._commands.items()}

    def __repr__(self) -> str:
        """Name the state class and the requests."""
        names = ", ".join([*self._commands, *self._queries, *self._watches])
        return f"<typed.Machine of {type(self.state).__qualname__}: {names}>"

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply a command and return its encoded result."""
        request = request_of(command, self._commands)
        return to_bytes(result_form(type(request)).pack(request.apply(self.state, at)))

    def query(self, query: bytes) -> bytes:
        """Run a query and return its encoded result."""
        request = request_of(query, self._queries)
        return to_bytes(result_form(type(request)).pack(request.answer(self.state)))

    def watch(self, query: bytes) -> bytes | None:
        """Poll a watch. Return its encoded event, or None if there is none yet."""
        request = request_of(query, self._watches)
        event = request.answer(self.state)
        return None if event is None else to_bytes(result_form(type(request)).pack(event))

    def snapshot(self) -> Iterable[bytes]:
        """Capture the current state, and return chunks that are encoded lazily."""
        return self._codec.snapshot(self.state)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot.

        Raises:
            ConfigurationInvalid: A field in the snapshot is missing from the state class, or has a
                different type there.
            SnapshotDamaged: The chunks are not a valid snapshot.
        """
        self.state = self._codec.restore(chunks)

    def due(self) -> int | None:
        """Return the replicated time of the state's next timer, or None."""
        state: Any = self.state
        return state.due() if self._hooks.has_timers else None

    def pass_time(self, at: Stamp) -> None:
        """Fire the state's timers that are due."""
        state: Any = self.state
        if self._hooks.has_timers:
            state.pass_time(at)

    def skip_numbers(self, least: int) -> None:
        """Call the state's ``skip_numbers``, if it has one."""
        state: Any = self.state
        if self._hooks.has_numbers:
            state.skip_numbers(least)

    def command_needs(self, command: bytes) -> Iterable[Need | Ownership]:
        """Return the permissions that a command requires."""
        return self._hooks.command_needs(self.state, command)

    def query_needs(self, query: bytes) -> Iterable[Need]:
        """Return the permissions that a query or watch requires."""
        return self._hooks.query_needs(self.state, query)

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
