"""The adapter from a state dataclass and its request classes to the state machine interface."""

from __future__ import annotations

import copy
import json
import warnings
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from operator import methodcaller
from typing import Any, Generic, TypeVar

from paxos.core.config import FEATURE_OBJECT_STATE, FEATURE_REQUEST_FORMAT_2
from paxos.core.errors import CommandUnreadable, MachineIncompatible
from paxos.core.state_machine import (
    EXACT_REQUESTS_GATE,
    MIGRATION_CHECK_BYTES,
    CommandFailed,
    Ownership,
    RequiredPermission,
    Stamp,
)
from statemachines.common.watch_index import WatchIndex
from statemachines.typed import active_schema
from statemachines.typed.encoding import Mismatch, to_bytes
from statemachines.typed.gate import SchemaGate
from statemachines.typed.generation import Generation, Migration, Store, convert_store
from statemachines.typed.idempotency import KEYED_COMMAND, KeyedCommand
from statemachines.typed.layout import CHUNK_BYTES_MAX
from statemachines.typed.outbox import OUTBOX_ASSIGNMENT, OUTBOX_REMOVAL, OUTBOX_WATCH, Outbox
from statemachines.typed.plain_store import PlainStore
from statemachines.typed.rejections import raise_tagged_error
from statemachines.typed.repetition import check_repeatable
from statemachines.typed.requests import NOT_KNOWN, Command, Query, Watch, decode, get_codec, parse
from statemachines.typed.schema import defaults_used
from statemachines.typed.serializers import Convert
from statemachines.typed.side_tables import SideTables, SnapshotReader
from statemachines.typed.state import StateError
from statemachines.typed.store import ObjectStore

S = TypeVar("S")

_DEFAULT_COMMAND_PERMISSIONS = (RequiredPermission("write"),)
_DEFAULT_QUERY_PERMISSIONS = (RequiredPermission("read"),)
_RELAY_PERMISSIONS = (RequiredPermission("claim"),)
_IDLE_WATCHES_MAX = 1024  # one for each different set of kinds that workers have


class Machine(Generic[S]):
    """A state machine built from a state dataclass and its commands, queries and watches.

    The state class derives from ``State``. It may define ``due`` and ``pass_time`` as in
    ``paxos.Timed``, and ``skip_numbers`` as in ``paxos.Numbered``. A plain dataclass works too, but
    then a command that raises keeps its changes, and values are validated only in snapshots.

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
        check_determinism: Whether to scan the commands for clocks, randomness, I/O and global
            variables, and to run them twice in ``open_local``. A finding is a warning here, and
            stops a node from starting unless the machine is already deployed.

    Attributes:
        machine_version: The newest version that this code supports.
        oldest_version: The oldest version that this code supports.
        nondeterminism: What the scan has found in the classes of the newest version.

    Raises:
        TypeError: One of the classes cannot be replicated or called, or the versions and migrations
            do not fit together.
    """

    def __init__(
        self,
        state: type[S],
        *requests: type[Command[S, Any]] | type[Query[S, Any]] | type[Watch[S, Any]],
        version: int = 1,
        previous: Machine[Any] | None = None,
        migrate: Migration | Mapping[int, Migration] | None = None,
        oldest_version: int | None = None,
        check_determinism: bool = True,
    ) -> None:
        first = _first_version(version, previous, oldest_version)
        old_generations: list[Generation] = [] if previous is None else previous._generations
        predecessor = old_generations[-1] if old_generations else None
        self._generation = Generation(state, requests, first, version, predecessor, migrate)
        self._generations: list[Generation] = [*old_generations, self._generation]
        self.machine_version = version
        self.oldest_version = self._generations[0].first_version
        self._tables = SideTables()
        self._watch_index, self._idle_watches = WatchIndex(), set[bytes]()
        self._has_objects = True  # see ``active_schema``
        try:
            self._store = _new_store(self._generation)
        except StateError as error:
            raise TypeError(str(error)) from None
        self._switch_version(version)
        self._checks_determinism, self._repeats_commands = check_determinism, False
        self.nondeterminism = self._generation.find_nondeterminism() if check_determinism else []
        for finding in self.nondeterminism:
            warnings.warn(finding, RuntimeWarning, stacklevel=2)

    @property
    def state(self) -> S:
        """The current state. While an earlier version is in force, it is that version's."""
        state: S = self._store.state
        return state

    @state.setter
    def state(self, state: S) -> None:
        self._store = type(self._store)(self._store.layout, state)

    def __repr__(self) -> str:
        """Name the state class, the version in force and the requests."""
        names = ", ".join([*self._commands, *self._queries, *self._watches])
        version = f", version {self._version}" if self.machine_version > 1 else ""
        return f"<typed.Machine of {type(self.state).__qualname__}{version}: {names}>"

    def apply(self, command: bytes, at: Stamp) -> bytes:
        """Apply a command and return its encoded result."""
        name, fields, is_format_2 = parse(command)
        if name == KEYED_COMMAND and self._has_objects:
            return self._tables.keys.apply_once(
                _parse_keyed(fields), at, partial(Machine.apply, self)
            )
        if name == OUTBOX_ASSIGNMENT and self._has_objects:
            return self._tables.outbox.assign(fields)
        if name == OUTBOX_REMOVAL and self._has_objects:
            return self._tables.outbox.remove(fields)
        if at.feature < FEATURE_REQUEST_FORMAT_2 and not self._has_objects:
            is_format_2 = False  # so format 2 fails, as on the members that run an earlier release
        if at.version != self._version or at._is_used:  # only without a node, as in a unit test
            at = at.at_version(self._version)
        try:
            request = self._decode_command(name, fields, is_format_2)
            add_defaults = None
            if is_format_2 and self._schema_gate is not None:
                add_defaults = self._schema_gate.result_default_adders[name]
            elif is_format_2:
                add_defaults = get_codec(type(request), self._has_objects).add_result_defaults
            store = self._store
            if isinstance(store, PlainStore):  # no extra frame: old logs may depend on the depth
                result = request.apply(store.state, at)
                return _encode_result(request, result, add_defaults, self._has_objects)
            if not isinstance(store, ObjectStore):
                return store.write(_apply, request, at, add_defaults, self._has_objects)
            outbox = self._tables.outbox
            if self._repeats_commands:

                def try_command(state: Any) -> bytes:
                    again = self._decode_command(name, fields, is_format_2)
                    stamp = at.moved_to(at.position)
                    return _apply(state, again, stamp, None, True, outbox) + to_bytes(outbox.staged)

                check_repeatable(store, type(request).__qualname__, try_command)
            data = store.write(_apply, request, at, add_defaults, True, outbox)
            if outbox.staged:
                self._commit_outbox(at)
            return data
        except CommandFailed as error:
            if is_format_2:
                raise_tagged_error(error)
            raise

    def _commit_outbox(self, at: Stamp) -> None:
        self._tables.outbox.commit(at)
        while self._idle_watches:
            self._watch_index.mark_dirty(self._idle_watches.pop())

    def _outbox_backlog(self, time: int) -> dict[str, dict[str, float]]:
        """Return the tasks that no worker has relayed, for the node's status."""
        return self._tables.outbox.backlog(time)

    def _decode_command(self, name: str, fields: Any, is_format_2: bool) -> Any:
        gate = self._schema_gate
        if gate is not None and not gate.matches_cluster:
            fields = gate.check(name, fields, is_format_2)
        try:
            return decode(name, fields, is_format_2, self._commands, self._has_objects)
        except CommandFailed:
            if gate is not None:
                gate.check(name, fields, is_format_2)  # its error names the field
            raise

    def query(self, query: bytes) -> bytes:
        """Run a query and return its encoded result."""
        result = self._read(query, self._queries)
        assert result is not None
        return result

    def watch(self, query: bytes) -> bytes | None:
        """Poll a watch. Return its encoded event, or None if there is none yet."""
        if query in self._idle_watches:
            return None
        self._watch_index.mark_dirty(query)
        return self._read(query, self._watches)

    def stirred_queries(self) -> Collection[bytes] | None:
        """Return all pending watches, except those of workers while the outbox is unchanged."""
        if type(self).watch is not Machine.watch:
            return None  # a subclass has watches that the index does not know
        return self._watch_index.take_dirty_queries(1)

    @property
    def copy_for_queries(self) -> Callable[[], Callable[[], Machine[S]]] | None:
        """The hook for slow queries, or None for a plain state or a subclass.

        Either may hold objects that a copy would share, or that an interruption would corrupt.
        """
        can_copy = type(self) is Machine and type(self._store) is ObjectStore
        return (lambda: self._capture(self._tables.outbox.capture())) if can_copy else None

    def _copy_for_rehearsal(self) -> Callable[[], Machine[S]]:
        return self._capture(self._tables.capture())

    def _capture(self, table_records: Iterable[tuple[Any, ...]]) -> Callable[[], Machine[S]]:
        """Capture the state, and return a function that builds a machine from it."""
        assert isinstance(self._store, ObjectStore)
        clone, build_store = copy.copy(self), self._store.capture()

        def build() -> Machine[S]:
            clone._store = build_store()
            clone._set_tables(SideTables(table_records))
            return clone

        return build

    def _read(self, data: bytes, classes: Mapping[str, Any]) -> bytes | None:
        name, fields, is_format_2 = parse(data)
        if name == OUTBOX_WATCH and classes is self._watches:
            response = self._tables.outbox.peek(fields, self._generations[-1].task_origins)
            if response is None and len(self._idle_watches) < _IDLE_WATCHES_MAX:
                self._idle_watches.add(data)
            return response
        try:
            return self._store.read(
                _run_query, decode(name, fields, is_format_2, classes), is_format_2
            )
        except CommandFailed as error:
            if is_format_2:
                raise_tagged_error(error)
            raise

    def snapshot(self) -> Iterable[bytes]:
        """Capture the current state, and return chunks that are encoded lazily."""
        return self._snapshot(in_place=False)

    def _snapshot_in_place(self) -> Iterable[bytes]:
        """Return the same chunks without capturing the state; see ``hooks.read_snapshot``."""
        return self._snapshot(in_place=True)

    def _snapshot(self, *, in_place: bool) -> Iterable[bytes]:
        if isinstance(self._store, PlainStore):
            return self._tables.append_to(self._store.snapshot(in_place, self._has_objects))
        return self._tables.append_to(self._store.snapshot(in_place))

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot of the version in force.

        Raises:
            ConfigurationInvalid: A field in the snapshot is missing from the state class, or has a
                different type there.
            SnapshotDamaged: The chunks are not a valid snapshot.
        """
        reader = SnapshotReader(chunks)
        store = self._store.restore(self._generation.layout, reader.state_chunks())
        self._set_tables(reader.side_tables())
        self._store = store

    def _set_tables(self, tables: SideTables) -> None:
        self._tables, self._watch_index, self._idle_watches = tables, WatchIndex(), set()

    @property
    def _is_transactional(self) -> bool:
        """Whether the state has only fields. A plain one may also hold an index or a resource."""
        return all(each.layout.is_transactional for each in self._generations)

    def _fork(self) -> Machine[S]:
        """Return a machine with a copy of the state."""
        clone = copy.copy(self)
        clone._store = self._store.copy()
        clone._set_tables(SideTables(self._tables.capture()))
        return clone

    def _blank(self) -> Machine[S] | None:
        """Return an instance with no state; see ``paxos.core.serving.hooks.make_empty_copies``."""
        if not self._is_transactional:
            return None
        clone = copy.copy(self)
        clone._store = _new_store(self._generation)
        clone._set_tables(SideTables())
        return clone

    def _repeat_commands(self) -> None:
        """Try each command twice before it is applied, and fail it if the two effects differ."""
        self._repeats_commands = self._checks_determinism

    def _take_state(self, other: Machine[S]) -> None:
        self._store = other._store
        self._set_tables(other._tables)

    # --- optional interfaces ---

    def due(self) -> int | None:
        """Return the replicated time of the state's next timer, or None."""
        if not self._has_timers:
            return None
        if isinstance(self._store, ObjectStore):  # the replica asks several times per batch
            return self._store.read_cached(_call_due_hook)
        return self._store.read(_call_due_hook)

    def pass_time(self, at: Stamp) -> None:
        """Fire the state's timers that are due."""
        at = at.at_version(self._version)
        if self._has_timers and isinstance(self._store, PlainStore):
            self._store.state.pass_time(at)  # no extra frame, as in ``apply``
        elif self._has_timers and isinstance(self._store, ObjectStore):
            self._store.write(_pass_time, at, self._tables.outbox)
            if self._tables.outbox.staged:
                self._commit_outbox(at)
        elif self._has_timers:
            self._store.write(methodcaller("pass_time", at))

    def skip_numbers(self, least: int) -> None:
        """Call the state's ``skip_numbers``, if it has one."""
        if self._generation.hooks.has_skip_numbers_hook:
            self._store.write(methodcaller("skip_numbers", least))

    def command_needs(self, command: bytes) -> Iterable[RequiredPermission | Ownership]:
        """Return the permissions that a command requires."""
        if self._has_objects and _is_relay_command(command):
            return _RELAY_PERMISSIONS
        if self._has_objects and _is_named(command, KEYED_COMMAND):
            command = _parse_keyed(parse(command)[1]).command
        parsed = _parse_if_known(command, self._custom_acl_commands)
        if parsed is None:
            return _DEFAULT_COMMAND_PERMISSIONS
        permissions = partial(
            self._resolve_permissions,
            partial(self._decode_command, *parsed),
            _DEFAULT_COMMAND_PERMISSIONS,
        )
        return _require_format_2_feature(permissions) if parsed[2] else permissions()

    def query_needs(self, query: bytes) -> Iterable[RequiredPermission]:
        """Return the permissions that a query or watch requires."""
        if _is_named(query, OUTBOX_WATCH):
            return _RELAY_PERMISSIONS
        classes = self._generation.hooks.custom_acl_reads
        parsed = _parse_if_known(query, classes)
        if parsed is None:
            return _DEFAULT_QUERY_PERMISSIONS
        return self._resolve_permissions(
            partial(decode, *parsed, classes), _DEFAULT_QUERY_PERMISSIONS
        )

    def _resolve_permissions(
        self, create: Callable[[], Any], default: Iterable[RequiredPermission]
    ) -> Iterable[Any]:
        try:
            request = create()
        except (MemoryError, CommandUnreadable):
            raise
        except Exception:  # noqa: BLE001 - once authorized, the request is decoded again and fails
            return default
        if isinstance(self._store, PlainStore):
            return _declared_permissions(self._store.state, request)
        # ``needs`` may be a generator, which must finish within the transaction.
        return self._store.read(lambda state: list(_declared_permissions(state, request)))

    # --- versions; see ``paxos.core.state_machine.HasSchema`` ---

    def _find_generation(self, version: int) -> Generation:
        return next(each for each in self._generations if version <= each.last_version)

    def _switch_version(self, version: int) -> None:
        """Run the classes of ``version``, with all their commands and hooks."""
        self._version = version
        self._generation = self._find_generation(version)
        self._commands, self._queries, self._watches = self._generation.requests
        self._has_timers = self._generation.hooks.has_timers
        self._custom_acl_commands = self._generation.hooks.custom_acl_commands
        self._schema_gate: SchemaGate | None = None

    def describe(self) -> bytes:
        """Return the schemas of all supported versions."""
        return active_schema.encode([each.describe() for each in self._generations])

    def common_schema(
        self,
        version: int,
        described: Sequence[bytes],
        active: bytes,
        may_widen: bool,
        feature: int = FEATURE_OBJECT_STATE,
    ) -> bytes | None:
        """Return the schema of ``version`` that all members support, or None if they conflict."""
        return active_schema.common_schema(
            version, described, active, may_widen, feature >= FEATURE_OBJECT_STATE
        )

    def adopt(self, version: int, schema: bytes) -> None:
        """Run ``version`` under the cluster's schema.

        Raises:
            MachineIncompatible: The classes differ from the schema.
        """
        generation = self._find_generation(version)
        if generation is not self._generation or version > self._version:
            self._store = _new_store(generation)  # the machine is new, or is about to be restored
        self._switch_version(version)
        if not schema:
            # Releases before feature level 6 ignore these hooks, and may still be members.
            self._has_timers, self._custom_acl_commands = False, {}
            self._switch_store(is_transactional=False, has_objects=False)
            return
        try:
            active = json.loads(schema)
            self._enforce_schema(active)
        except active_schema.PARSE_ERRORS as error:
            raise MachineIncompatible(
                f"its schema cannot be read ({error!r}). Upgrade multipaxos on this node to the"
                " release that the other members run"
            ) from error
        # The classes may derive from ``State`` only for the sake of a later version.
        self._switch_store(
            is_transactional="transactional" in active, has_objects="objects" in active
        )

    def _switch_store(self, *, is_transactional: bool, has_objects: bool) -> None:
        self._has_objects = has_objects
        kind = self._generation.store_class(is_transactional, has_objects)
        try:
            self._store = convert_store(self._store, kind)
        except StateError as error:
            raise MachineIncompatible(f"{error}. Correct it in a new version") from None

    def _enforce_schema(self, active: active_schema.SchemaDescription) -> None:
        generation = self._generation
        if reason := active_schema.find_incompatibility(
            active, generation.describe(), self._version
        ):
            raise MachineIncompatible(reason)
        commands = active["commands"]
        self._has_timers = active["timers"]
        self._custom_acl_commands = {
            n: c for n, c in self._custom_acl_commands.items() if commands.get(n, {}).get("needs")
        }
        self._schema_gate = SchemaGate(generation, commands, "objects" in active)

    def disabled(self) -> Sequence[str]:
        """Return the commands and fields that this code knows, but the cluster does not accept."""
        return () if self._schema_gate is None else self._schema_gate.disabled_paths

    def migrate(self, at: Stamp) -> None:
        """Convert the state to ``at.version``, and run that version."""
        self._store = self._find_generation(at.version).migrate_store(
            self._store, at, self._has_objects
        )
        self._switch_version(at.version)

    def rehearse(self, version: int, at: Stamp) -> Iterable[bytes]:
        """Migrate a copy of the state to ``version``, and return its lazily encoded snapshot."""
        return self._rehearse_and_keep(version, at, None)

    def _rehearse_and_keep(
        self, version: int, at: Stamp, keep: Callable[[Callable[[], None]], None] | None
    ) -> Iterable[bytes]:
        """Like ``rehearse``; see ``paxos.core.serving.hooks.rehearse``."""
        steps = range(self._version + 1, version + 1)
        can_reuse_items = (
            type(self) is Machine  # a subclass may have overridden ``migrate`` or ``snapshot``
            and not isinstance(self._store, PlainStore)
            and all(self._find_generation(each).can_reuse_items(each) for each in steps)
        )
        machine_copy = copy.copy(self) if can_reuse_items else self._fork()
        for each in steps:
            machine_copy.migrate(at.at_version(each))
        # A plain state may share objects with its copy, so it is migrated again.
        if keep is not None and isinstance(self._store, ObjectStore) and not can_reuse_items:
            keep(partial(self._install_migrated, machine_copy._store, version))
        chunks = (
            machine_copy._snapshot_in_place() if type(self) is Machine else machine_copy.snapshot()
        )
        # Validated items can always be stored, so read only what the activation's digest covers.
        return (
            list(islice(chunks, MIGRATION_CHECK_BYTES // CHUNK_BYTES_MAX))
            if can_reuse_items
            else chunks
        )

    def _install_migrated(self, store: Store, version: int) -> None:
        self._store = store
        self._switch_version(version)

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
            name, fields, is_format_2 = parse(command)
            if is_format_2 or type(fields) is not dict:  # format 2 fails below feature level 8
                return ""
            old_defaults = {} if previous is None else defaults_used(previous[name], fields, name)
        except (CommandFailed, KeyError, TypeError, ValueError):
            return ""  # the previous code rejected it too
        if name not in self._generations[0].commands:
            is_query = previous is None and name in self._generations[0].requests.queries
            return "" if is_query else f"there is no command named {name!r}"
        try:
            new_defaults = defaults_used(self._generations[0].commands[name], fields, name)
        except Mismatch as mismatch:
            return str(mismatch)
        changed_paths = [
            path
            for path, default in old_defaults.items()
            if new_defaults.get(path, default) != default
        ]
        return f"the default of {changed_paths[0]} has changed" if changed_paths else ""


def _new_store(generation: Generation) -> Store:
    layout = generation.layout
    return generation.store_class(layout.is_transactional, True)(layout, layout.factory())


# These run inside the transaction, so a result that cannot be encoded undoes the command.

_call_due_hook: Callable[[Any], int | None] = methodcaller("due")


def _apply(
    state: Any,
    command: Any,
    at: Stamp,
    add_defaults: Convert | None,
    keep_set_fields: bool,
    outbox: Outbox | None = None,
) -> bytes:
    if outbox is not None:
        outbox.begin()
    return _encode_result(command, command.apply(state, at), add_defaults, keep_set_fields)


def _pass_time(state: Any, at: Stamp, outbox: Outbox) -> None:
    outbox.begin()
    state.pass_time(at)


def _run_query(state: Any, request: Any, is_format_2: bool) -> bytes | None:
    result = request.answer(state)
    if result is None and isinstance(request, Watch):
        return None
    return _encode_result(
        request, result, get_codec(type(request)).add_result_defaults if is_format_2 else None
    )


def _encode_result(
    request: Any, result: object, add_defaults: Convert | None, keep_set_fields: bool = True
) -> bytes:
    try:
        plain = get_codec(type(request), keep_set_fields).result.pack(result)
        return to_bytes(plain if add_defaults is None else add_defaults(plain))
    except Mismatch as error:
        raise Mismatch(f"the result of {type(request).__name__}: {error}") from None


def _declared_permissions(state: Any, request: Any) -> Iterable[Any]:
    permissions: Iterable[Any] = request.needs(state)
    # A single Need is a tuple too.
    return (permissions,) if hasattr(permissions, "_fields") else permissions


def _require_format_2_feature(
    permissions: Callable[[], Iterable[Any]],
) -> Iterator[RequiredPermission | Ownership]:
    yield EXACT_REQUESTS_GATE
    # Below that level, no user code runs, as on members of earlier releases.
    yield from permissions()


def _is_named(data: bytes, name: str) -> bool:
    """Return whether a request is one of the built-in ones, without decoding any other."""
    return name.encode() in data[:32] and _parse_if_known(data, {name: None}) is not None


def _is_relay_command(data: bytes) -> bool:
    return _is_named(data, OUTBOX_ASSIGNMENT) or _is_named(data, OUTBOX_REMOVAL)


def _parse_keyed(fields: Any) -> KeyedCommand:
    keyed = KeyedCommand.parse(fields)
    if _is_named(keyed.command, KEYED_COMMAND) or _is_relay_command(keyed.command):
        raise CommandFailed(NOT_KNOWN)  # its permissions would not be checked
    return keyed


def _parse_if_known(data: bytes, classes: Mapping[str, Any]) -> tuple[str, Any, bool] | None:
    try:
        parsed = parse(data) if classes else None
    except CommandFailed:
        return None
    return parsed if parsed is not None and parsed[0] in classes else None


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
