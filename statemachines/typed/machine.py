"""The adapter from a state dataclass and its request classes to the state machine interface."""

from __future__ import annotations

import copy
import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Generic, TypeVar

from paxos.core.errors import MachineIncompatible
from paxos.core.state_machine import CommandFailed, Need, Ownership, Stamp
from statemachines.typed import active_schema
from statemachines.typed.encoding import ITEMS_MAX, Mismatch, from_bytes, to_bytes
from statemachines.typed.gate import Gate
from statemachines.typed.generation import Generation, Migration
from statemachines.typed.hooks import command_needs
from statemachines.typed.requests import Command, Query, Watch, request_of, result_form
from statemachines.typed.schema import defaults_used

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
        version: Raise it with every change of behavior or of the state's shape. It takes effect at
            one slot on all members, once all of them support it.
        previous: The machine of the earlier versions, which runs until then. Without it, these
            classes serve the earlier versions too, and branch on ``at.version``.
        migrate: A function of the previous version's state and ``at``. It returns the new state, or
            changes the state in place. If these classes are reached in several steps, pass a
            dictionary of functions by version. A new cluster starts without migrations.
        oldest_version: The oldest version that these classes serve if there is no ``previous``.
            Set it when you delete the code of earlier versions.

    Attributes:
        state: The current state. While an earlier version is in force, it is that version's.
        machine_version: The newest version that this code supports.
        oldest_version: The oldest version that this code supports.

    Raises:
        TypeError: One of the dataclasses has a field that cannot be replicated, or the versions and
            migrations do not fit together.
    """

    def __init__(
        self,
        state: type[S],
        *requests: type[Command[S, Any]] | type[Query[S, Any]] | type[Watch[S, Any]],
        version: int = 1,
        previous: Machine[Any] | None = None,
        migrate: Migration | Mapping[int, Migration] | None = None,
        oldest_version: int | None = None,
    ) -> None:
        first = _first_version(version, previous, oldest_version)
        earlier: list[Generation] = [] if previous is None else previous._generations
        before = earlier[-1] if earlier else None
        self._generation = Generation(state, requests, first, version, before, migrate)
        self._generations: list[Generation] = [*earlier, self._generation]
        self.machine_version = version
        self.oldest_version = self._generations[0].first
        self.state = state()
        self._switch(version)

    def __repr__(self) -> str:
        """Name the state class, the version in force and the requests."""
        names = ", ".join([*self._commands, *self._queries, *self._watches])
        version = f", version {self._version}" if self.machine_version > 1 else ""
        return f"<typed.Machine of {type(self.state).__qualname__}{version}: {names}>"

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply a command and return its encoded result."""
        gate = self._gate
        if gate is not None and not gate.is_open:
            gate.check(command)
        if at.version != self._version:  # only without a node, for example in a unit test
            at = at.at_version(self._version)
        try:
            request = request_of(command, self._commands)
        except CommandFailed:
            if gate is not None:
                gate.check(command)  # its error names the field
            raise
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
        return self._generation.codec.snapshot(self.state)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot of the version in force.

        Raises:
            ConfigurationInvalid: A field in the snapshot is missing from the state class, or has a
                different type there.
            SnapshotDamaged: The chunks are not a valid snapshot.
        """
        self.state = self._generation.codec.restore(chunks)

    # --- optional interfaces ---

    def due(self) -> int | None:
        """Return the replicated time of the state's next timer, or None."""
        state: Any = self.state
        return state.due() if self._has_timers else None

    def pass_time(self, at: Stamp) -> None:
        """Fire the state's timers that are due."""
        state: Any = self.state
        if self._has_timers:
            state.pass_time(at.at_version(self._version))

    def skip_numbers(self, least: int) -> None:
        """Call the state's ``skip_numbers``, if it has one."""
        state: Any = self.state
        if self._generation.hooks.has_numbers:
            state.skip_numbers(least)

    def command_needs(self, command: bytes) -> Iterable[Need | Ownership]:
        """Return the permissions that a command requires."""
        guarded = self._guarded
        if self._gate is not None and not self._gate.is_open:
            try:
                self._gate.check(command)
            except CommandFailed:
                guarded = {}  # as on the members that cannot decode it; ``apply`` rejects it
        return command_needs(self.state, command, guarded)

    def query_needs(self, query: bytes) -> Iterable[Need]:
        """Return the permissions that a query or watch requires."""
        return self._generation.hooks.query_needs(self.state, query)

    # --- versions; see ``paxos.core.state_machine.Described`` ---

    def _generation_of(self, version: int) -> Generation:
        return next(each for each in self._generations if version <= each.last)

    def _switch(self, version: int) -> None:
        """Run the classes of ``version``, with all their commands and hooks."""
        self._version = version
        self._generation = self._generation_of(version)
        self._commands, self._queries, self._watches = self._generation.requests
        self._has_timers = self._generation.hooks.has_timers
        self._guarded = self._generation.hooks.guarded_commands
        self._gate: Gate | None = None

    def describe(self) -> bytes:
        """Return the schemas of all supported versions."""
        return active_schema.encode([each.describe() for each in self._generations])

    def common_schema(
        self, version: int, described: Sequence[bytes], active: bytes, may_widen: bool
    ) -> bytes | None:
        """Return the schema of ``version`` that all members support, or None if they conflict."""
        return active_schema.common(version, described, active, may_widen)

    def adopt(self, version: int, schema: bytes) -> None:
        """Run ``version`` under the cluster's schema.

        Raises:
            MachineIncompatible: The classes differ from the schema.
        """
        generation = self._generation_of(version)
        if generation is not self._generation:
            self.state = generation.state()  # the machine is new, or is about to be restored
        self._switch(version)
        if not schema:
            # Releases before feature level 6 ignore these hooks, and may still be members.
            self._has_timers, self._guarded = False, {}
            return
        try:
            self._enforce(json.loads(schema))
        except active_schema.UNREADABLE as error:
            raise MachineIncompatible(
                f"its schema cannot be read ({error!r}). Upgrade multipaxos on this node to the"
                " release that the other members run"
            ) from error

    def _enforce(self, active: active_schema.Description) -> None:
        generation = self._generation
        if why := active_schema.incompatibility(active, generation.describe(), self._version):
            raise MachineIncompatible(why)
        commands = active["commands"]
        self._has_timers = active["timers"]
        self._guarded = {n: c for n, c in self._guarded.items() if commands.get(n, {}).get("needs")}
        self._gate = Gate(generation, {name: each["fields"] for name, each in commands.items()})

    def disabled(self) -> Sequence[str]:
        """Return the commands and fields that this code knows, but the cluster does not accept."""
        return () if self._gate is None else self._gate.disabled

    def migrate(self, at: Stamp) -> None:
        """Convert the state to ``at.version``, and run that version."""
        self.state = self._generation_of(at.version).migrated(self.state, at)
        self._switch(at.version)

    def rehearse(self, version: int, at: Stamp) -> Iterable[bytes]:
        """Migrate a copy of the state to ``version``, and return its lazily encoded snapshot."""
        trial = self._copy()
        for each in range(self._version + 1, version + 1):
            trial.migrate(at.at_version(each))
        return trial.snapshot()

    def checkpoint(self) -> Callable[[], None]:
        """Return a function that goes back to the current version, schema and state."""
        return partial(vars(self).update, vars(self._copy()))

    def _copy(self) -> Machine[S]:
        made = copy.copy(self)
        made.state = self._generation.codec.copy(self.state)
        return made

    # --- the check of slots that precede the first activation ---

    def command_schema(self) -> dict[str, Any]:
        """Return a JSON description of the commands, which a node stores beside its log."""
        return self._generations[0].commands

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
        if name not in self._generations[0].commands:
            is_query = previous is None and name in self._generations[0].requests.queries
            return "" if is_query else f"there is no command named {name!r}"
        try:
            now = defaults_used(self._generations[0].commands[name], fields, name)
        except Mismatch as mismatch:
            return str(mismatch)
        changed = [path for path, default in before.items() if now.get(path, default) != default]
        return f"the default of {changed[0]} has changed" if changed else ""


def _first_version(version: int, previous: object, oldest_version: int | None) -> int:
    """Validate the version arguments, and return the first version of the new classes."""
    first = 1 if oldest_version is None else oldest_version
    if previous is not None:
        if not isinstance(previous, Machine):
            hint = ": call it" if callable(previous) else ""
            raise TypeError(f"previous= must be a typed.Machine, not {previous!r}{hint}")
        if oldest_version is not None:
            raise TypeError("oldest_version= belongs on the machine that has no previous=")
        first = previous.machine_version + 1
    if type(first) is not int or first < 1:
        raise TypeError(f"oldest_version= must be an integer of at least 1, not {first!r}")
    if type(version) is not int or version < first:
        raise TypeError(f"version= must be an integer of at least {first}, not {version!r}")
    return first
