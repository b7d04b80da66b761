"""What the rest of the library may use of typed machines, besides their public API.

It has three parts: the names that it imports ``as`` themselves, the hooks that a node calls on a
machine, and functions that look inside one. None of it is public.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from math import inf
from types import FunctionType
from typing import TYPE_CHECKING, Any, Protocol

from paxos.core.state_machine import HasSchema, Placement, Stamp
from statemachines.typed import active_schema as active_schema
from statemachines.typed import reads
from statemachines.typed.checks.determinism import scan_code as scan_code
from statemachines.typed.checks.findings import EXEMPTION_COMMENT as EXEMPTION_COMMENT
from statemachines.typed.codec.arms import Schema as Schema
from statemachines.typed.codec.arms import children as children
from statemachines.typed.codec.arms import kinds_in as kinds_in
from statemachines.typed.codec.arms import schema_content as schema_content
from statemachines.typed.codec.arms import schema_kind as schema_kind
from statemachines.typed.codec.defaults import DEFAULT_VALUE_MARKER as DEFAULT_VALUE_MARKER
from statemachines.typed.codec.defaults import make_default_adder as make_default_adder
from statemachines.typed.codec.defaults import make_default_resolver as make_default_resolver
from statemachines.typed.codec.serialization import Serializer as Serializer
from statemachines.typed.codec.serialization import form_of as form_of
from statemachines.typed.codec.serializers import Convert as Convert
from statemachines.typed.conversion import convert_snapshot as convert_snapshot
from statemachines.typed.feed.server import FeedUsage as FeedUsage
from statemachines.typed.machine import Machine
from statemachines.typed.requests import marks as marks
from statemachines.typed.requests import outbox as outbox
from statemachines.typed.requests.base import NOT_KNOWN as NOT_KNOWN
from statemachines.typed.requests.base import Request as Request
from statemachines.typed.requests.base import decode_request as decode_request
from statemachines.typed.requests.base import decode_request_result as decode_request_result
from statemachines.typed.requests.base import parse as parse
from statemachines.typed.requests.idempotency import KEYED_COMMAND as KEYED_COMMAND
from statemachines.typed.requests.idempotency import KeyedCommand as KeyedCommand
from statemachines.typed.requests.idempotency import display_key as display_key
from statemachines.typed.requests.key_table import KeyUsage as KeyUsage
from statemachines.typed.requests.key_table import decode_key_usage as decode_key_usage
from statemachines.typed.requests.key_table import quota_request as quota_request
from statemachines.typed.requests.marks import RUNS_MAX as RUNS_MAX
from statemachines.typed.requests.marks import SENT_COMMAND as SENT_COMMAND
from statemachines.typed.requests.marks import SentCommand as SentCommand
from statemachines.typed.requests.outbox import Entry as Entry
from statemachines.typed.requests.outbox import assignment_command as assignment_command
from statemachines.typed.requests.outbox import removal_command as removal_command
from statemachines.typed.requests.outbox import watch_query as watch_query
from statemachines.typed.requests.pending_fields import NOT_IN_FORCE_PREFIX as NOT_IN_FORCE_PREFIX
from statemachines.typed.requests.rejections import ERROR_CLASS_SEPARATOR as ERROR_CLASS_SEPARATOR
from statemachines.typed.sending import Rejection as Rejection
from statemachines.typed.sending import decode_rejections as decode_rejections
from statemachines.typed.sending import describe_command as describe_command
from statemachines.typed.sending import describe_outcome as describe_outcome
from statemachines.typed.sending import queue_errors as queue_errors
from statemachines.typed.store.layout import CHUNK_BYTES_MAX as CHUNK_BYTES_MAX
from statemachines.typed.store.plain_store import PlainStore
from statemachines.typed.values.access import CURRENT_CALL as CURRENT_CALL
from statemachines.typed.values.access import allow_long_reads
from statemachines.typed.values.access import fail_call as fail_call
from statemachines.typed.values.annotations import alternatives as alternatives
from statemachines.typed.values.annotations import resolve as resolve
from statemachines.typed.values.decimal_context import settings_of as settings_of
from statemachines.typed.values.encoding import Mismatch as Mismatch
from statemachines.typed.values.encoding import from_bytes as from_bytes
from statemachines.typed.values.encoding import may_have_aware_datetime as may_have_aware_datetime
from statemachines.typed.values.encoding import to_bytes as to_bytes
from statemachines.typed.values.names import declared_fields as declared_fields
from statemachines.typed.values.names import is_record as is_record
from statemachines.typed.values.names import is_typed_dict as is_typed_dict
from statemachines.typed.values.nesting import call_with_stack as call_with_stack
from statemachines.typed.values.records import Decoding as Decoding
from statemachines.typed.values.state import StateError as StateError
from statemachines.typed.values.switches import old_values as old_values
from statemachines.typed.values.zones import join_zones as join_zones
from statemachines.typed.values.zones import split_zones as split_zones
from statemachines.typed.values.zones import without_zones as without_zones


class NodeHooks(Protocol):
    """The members of a ``Machine`` that a node uses in addition to the state machine interface.

    ``paxos.core`` cannot import this package, so it looks them up by name. The underscore keeps
    them out of the public API, and apart from the methods of a user's own state machine.
    """

    # Commands
    def _repeats_key(self, command: bytes, at: Stamp) -> bool: ...
    def _is_administration(self, command: bytes) -> bool: ...
    def _paxos_take_effect(self) -> int: ...
    @property
    def _records_effects(self) -> bool: ...
    @property
    def _has_timers(self) -> bool: ...
    def _paxos_purge(self) -> None: ...
    def _repeat_commands(self) -> None: ...

    # The change feed
    def _find_slot_observer(self) -> Callable[[int, bytes, int, int], None] | None: ...
    def _capture_feed(self) -> Iterable[bytes]: ...
    def _set_cluster_id(self, cluster_id: str) -> None: ...
    def _feed_usage(self, calendar: int) -> FeedUsage | None: ...

    # Snapshots
    def _snapshot_in_place(self) -> Iterable[bytes]: ...
    def _capture_cache(self) -> Iterable[bytes] | None: ...
    def _restore_with_cache(
        self, chunks: Iterable[bytes], cache: Iterable[bytes]
    ) -> Iterable[bytes] | None: ...
    @property
    def _is_transactional(self) -> bool: ...
    def _blank(self) -> Machine[Any] | None: ...
    def _restore_shares_objects(self) -> bool: ...
    def _take_state(self, other: Machine[Any]) -> None: ...

    # Queries and rehearsals in a thread
    def _declares_background(self, query: bytes) -> bool: ...
    def _place_query(self, name: bytes) -> Placement: ...
    def _place_rehearsal(self, version: int) -> Placement: ...
    def _keeps_state(self, version: int) -> bool: ...
    def _copy_for_rehearsal(self) -> Callable[[], Machine[Any]]: ...
    def _rehearse_and_keep(
        self, version: int, at: Stamp, keep: Callable[[Callable[[], None]], None] | None
    ) -> Iterable[bytes]: ...

    # Startup and status
    def _take_decimal_settings(self, other: Machine[Any]) -> None: ...
    @property
    def _skipped_migrations(self) -> list[int]: ...
    @property
    def _has_old_rules(self) -> bool: ...
    def _replicated_code(self) -> Iterator[object]: ...
    def _key_usage(self) -> KeyUsage: ...
    def _dictionary_sizes(self) -> dict[str, int]: ...
    def _outbox_backlog(self, time: int) -> dict[str, dict[str, float]]: ...


if TYPE_CHECKING:
    _IMPLEMENTATION: type[NodeHooks] = Machine  # makes mypy compare the two


# --- the version in force ---


def command_classes(machine: Machine[Any]) -> Mapping[str, type]:
    """Return the classes of a machine's commands, by wire name."""
    return machine._active.commands


def request_classes(machine: Machine[Any]) -> dict[str, type]:
    """Return the classes of a machine's commands, queries and watches, by wire name."""
    active = machine._active
    return {**active.commands, **active.queries, **active.watches}


def command_schemas(machine: Machine[Any]) -> Mapping[str, object]:
    """Return a description of each command's fields, by wire name."""
    return machine._active.generation.commands


@contextmanager
def pretend_version(machine: Machine[Any], version: int) -> Iterator[None]:
    """Pass ``version`` to the queries that take one, without migrating the state."""
    in_force = machine._active
    machine._active = copy.copy(in_force)
    machine._active.number = version
    try:
        yield
    finally:
        machine._active = in_force


def own_schema(machine: HasSchema, version: int) -> bytes:
    """Return the schema under which the code would run ``version`` if that were its newest."""
    generations = json.loads(machine.describe())
    described = [{**each, "last": min(each["last"], version)} for each in generations]
    schema = machine.common_schema(version, [active_schema.encode(described)], b"", True)
    assert schema is not None  # it has only itself to agree with
    return schema


def defines_timers(machine: Machine[Any]) -> bool:
    """Return whether the state class has timers, even if the cluster has not enabled them."""
    return machine._active.generation.hooks.has_timers


# --- the state ---


def read_state[R](machine: Machine[Any], function: Callable[[Any], R]) -> R:
    """Call a function with the state. Unlike ``machine.state``, this copies nothing."""
    return machine._store.read(function)


def scan_state[R](machine: Machine[Any], function: Callable[[Any], R]) -> R:
    """Like ``read_state``. As in a query, the values that it has read do not stay in memory."""

    def scan(state: Any) -> R:
        allow_long_reads()
        return function(state)

    return read_state(machine, scan)


def drop_enqueued_tasks(machine: Machine[Any]) -> None:
    """Empty the outbox of a machine that no node runs."""
    machine._tables.outbox = outbox.Outbox()


def answer_as_query(machine: Machine[Any], request: bytes) -> bytes | None:
    """Answer a query or watch. Unlike ``machine.watch``, raise if a field is not in force."""
    active = machine._active
    return reads.answer(active, machine._store, active.queries | active.watches, *parse(request))


def copy_machine(machine: Machine[Any]) -> Machine[Any]:
    """Return a machine whose state shares nothing mutable with that of the original."""
    # Only the state changes in place. A deep copy would include whatever a migration refers to.
    clone = machine._fork()
    if isinstance(clone._store, PlainStore):  # its values may be mutable
        clone.state = copy.deepcopy(machine.state)
    return clone


def find_unfilled_fields(before: Machine[Any], after: Machine[Any]) -> list[str]:
    """Describe the fields that migrations have emptied. ``before`` is an earlier shallow copy."""
    return after._find_unfilled_fields(before, inf)


def rehearsal_warnings(machine: Machine[Any]) -> list[str]:
    """Return the same for the machine's latest full rehearsal."""
    return machine._rehearsal_warnings


# --- the code ---


def checks_determinism(machine: Machine[Any]) -> bool:
    """Return the machine's ``check_determinism`` argument."""
    return machine._checks_determinism


def index_findings(machine: Machine[Any]) -> dict[str, list[str]]:
    """Return the scan's findings in the newest version, by an identity that survives edits."""
    return machine._generations[-1].index_findings()


def last_migration(machine: Machine[Any]) -> int:
    """Return the last version that a migration leads to, or 0."""
    return max((n for each in machine._generations for n in each._migrations), default=0)


def user_functions(machine: Machine[Any]) -> Iterator[FunctionType]:
    """Yield the user's functions that the requests and timers of the newest version can reach."""
    generation = machine._generations[-1]
    commands, queries, watches = generation.requests
    for cls, name in (
        (generation.layout.cls, "pass_time"),
        *((each, "apply") for each in commands.values()),
        *((each, "answer") for each in (*queries.values(), *watches.values())),
    ):
        yield from generation._scan_method(cls, name).functions
