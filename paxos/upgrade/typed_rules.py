"""The rules of typed machines below feature level 12.

Each class has what its level did otherwise than the next one. A machine follows the level of its
schema, whatever the level of the slot is. So a cluster at level 13 can still need these rules: it
may have been restored from an old backup, or its members may not have agreed on a schema yet.

No method here may lie between the machine and the user's code, which would lose a stack frame.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import nullcontext
from decimal import getcontext
from functools import partial
from typing import Any, ClassVar

from paxos.core.state_machine import Stamp
from paxos.upgrade import levels
from paxos.upgrade.proxy_store import ProxyStore
from paxos.upgrade.typed_constants import Level9Constants, Level10Constants, Level11Constants
from paxos.upgrade.typed_keys import apply_once_at_level_9
from statemachines.common.snapshot_records import encode_chunks
from statemachines.typed import active_schema
from statemachines.typed.active_schema import SchemaDescription
from statemachines.typed.active_version import ActiveVersion
from statemachines.typed.gate import SchemaGate
from statemachines.typed.machine import Machine
from statemachines.typed.requests.calls import apply_command, encode_result
from statemachines.typed.requests.idempotency import KEYED_COMMAND
from statemachines.typed.requests.key_table import KeyTable
from statemachines.typed.requests.marks import SentCommand
from statemachines.typed.requests.outbox import OUTBOX_ASSIGNMENT, OUTBOX_REMOVAL, Outbox
from statemachines.typed.rules import PlainCommand, Rules, iterate_within
from statemachines.typed.store.base import Store
from statemachines.typed.store.layout import StateLayout
from statemachines.typed.store.object_store import ObjectStore
from statemachines.typed.store.plain_store import PlainStore
from statemachines.typed.values.dates import Real
from statemachines.typed.values.decimal_context import Settings, settings_of
from statemachines.typed.values.encoding import Mismatch
from statemachines.typed.values.switches import Switched

_RAISE_HINT = "Start every node with the previous code once, and run `paxos snapshot`"


def accept_old_schemas() -> None:
    """Let every typed machine adopt a schema of any level, or none.

    It is set on the class, because an executor cannot reach a machine inside a user's wrapper. For
    a current schema, nothing changes.
    """
    Machine._select_rules = staticmethod(_select_rules)


def _select_rules(active: SchemaDescription | None, decimal: Settings) -> Rules:
    if active is not None and active_schema.is_current(active):
        return Rules(decimal)
    if active is None or "objects" not in active:
        return Level8Rules(decimal)
    # A schema of level 9 has no ``level``.
    by_level = {each.level: each for each in (Level9Rules, Level10Rules, Level11Rules)}
    return by_level[active.get("level", Level9Rules.level)](decimal)


class Level11Rules(Rules):
    """A failed command can leave its change of a constant behind."""

    level = 11

    def configure(self, store: ObjectStore) -> None:
        """See ``Rules``."""
        super().configure(store)
        if store.layout.constants:
            store.constants = Level11Constants(store.layout.constants)


class Level10Rules(Level11Rules):
    """Lookups have their old orders and cursors, and the schema has no ``decimal`` context.

    An ``ObjectStore`` uses the context in which its machine was created. Other code uses that of
    its thread.
    """

    level = 10
    _constants_class: ClassVar[type[Level9Constants]] = Level10Constants

    def __init__(self, decimal: Settings) -> None:
        super().__init__(decimal)
        self.scope = partial(Switched, old_values=False, old_lookups=True)
        self.query_scope = nullcontext

    def check_decimal(self, layout: StateLayout) -> None:
        """See ``Rules``."""

    def decimal_in_use(self, store: Store) -> Settings:
        """See ``Rules``."""
        return settings_of(store.decimal_context if type(store) is ObjectStore else getcontext())

    def configure(self, store: ObjectStore) -> None:
        """See ``Rules``."""
        layout = store.layout
        store.set_lookups(old_lookups=True)
        store.decimal_context = layout.decimal_context
        store.constants = self._constants_class(layout.constants) if layout.constants else None

    def stamp_for_sent(self, sent: SentCommand, at: Stamp) -> Stamp:
        """See ``Rules``."""
        return at

    def scope_permissions(self, permissions: Iterable[Any]) -> Iterable[Any]:
        """See ``Rules``."""
        return permissions


class Level9Rules(Level10Rules):
    """Values have their old encoding, keys have no quota, and no edge can send commands."""

    level = 9
    built_in_commands = frozenset({KEYED_COMMAND, OUTBOX_ASSIGNMENT, OUTBOX_REMOVAL})
    records_effects = False
    apply_once = staticmethod(apply_once_at_level_9)
    _constants_class = Level9Constants

    def __init__(self, decimal: Settings) -> None:
        super().__init__(decimal)
        self.scope = partial(Switched, old_values=True, old_lookups=True)

    def find_incompatibility(
        self, active: SchemaDescription, local: SchemaDescription, version: int
    ) -> str:
        """See ``Rules``."""
        reason = active_schema.find_incompatibility(active, local, version, compares_storage=False)
        if not reason and "needs_level" in local:
            found = active_schema.find_level_10_type(local) or "a set in the state"
            return f"{found} needs feature level 10. {_RAISE_HINT}"
        return reason

    def hand_over(self, store: Store, successor: Rules) -> Store:
        """Replace the time zones of a plain state by offsets, as a restore at this level does.

        Snapshots keep zones from level 10 on. Without this step at that slot, a replica that has
        run a command would differ from one that has restored its effect.
        """
        if isinstance(successor, Level9Rules) or not isinstance(store, PlainStore):
            return store
        forms = [form for f in store.layout.fields.values() for form in (f.key_form, f.value_form)]
        if not any(Real.DATETIME in each.classes for each in forms):
            return store
        records = store._snapshot_records(store._field_values(in_place=True), keep_set_fields=True)
        try:
            with self.scope():
                return store.restore(store.layout, encode_chunks(records))
        except Mismatch:
            return store  # a value has the wrong type, which the next snapshot reports

    def scope_snapshot(self, chunks: Iterable[bytes]) -> Iterable[bytes]:
        """See ``Rules``."""
        return iterate_within(self.scope, iter(chunks))

    def digest_for_key(self, gate: SchemaGate | None, command: bytes) -> bytes:
        """See ``Rules``."""
        return b""

    def repeats_key(self, keys: KeyTable, command: bytes, at: Stamp) -> bool:
        """See ``Rules``."""
        return False


class _Level8Command(PlainCommand):
    """A decoded command for any store."""

    def __init__(
        self,
        version: ActiveVersion,
        store: Store,
        outbox: Outbox,
        at: Stamp,
        name: str,
        fields: Any,
        is_format_2: bool,
    ) -> None:
        if at.feature < levels.REQUEST_FORMAT_2:
            is_format_2 = False  # so format 2 fails, as it did in the releases of those levels
        self._request = request = version.decode_command(name, fields, is_format_2)
        self._add_defaults = version.result_converter(name, fields, is_format_2)
        self._is_plain = isinstance(store, PlainStore)
        if self._is_plain:
            self.function, self.arguments = request.apply, (store.state, at)
            return
        options = (True, outbox) if isinstance(store, ObjectStore) else (False,)
        self.function = store.write
        self.arguments = (apply_command, request, at, self._add_defaults, *options)

    def finish(self, result: Any) -> bytes:
        if self._is_plain:
            return encode_result(self._request, result, self._add_defaults, keep_set_fields=False)
        data: bytes = result
        return data


class Level8Rules(Level9Rules):
    """The rules of every level up to 8, and of a machine without a schema.

    A ``State`` is in a ``ProxyStore``, unless it has a type that only an ``ObjectStore`` can hold.
    """

    level = 8
    built_in_commands = frozenset()
    keeps_set_fields = False
    command_classes: ClassVar[Mapping[type[Store], type[PlainCommand]]] = dict.fromkeys(
        (PlainStore, ProxyStore, ObjectStore), _Level8Command
    )

    def find_incompatibility(
        self, active: SchemaDescription, local: SchemaDescription, version: int
    ) -> str:
        """See ``Rules``."""
        if "needs_objects" in local and "transactional" in active:
            return (
                "mutable values, initial items and SortedMap in the state need feature level 9."
                f" {_RAISE_HINT}"
            )
        return super().find_incompatibility(active, local, version)

    def store_class(self, layout: StateLayout, is_transactional: bool) -> type[Store]:
        """See ``Rules``."""
        if layout.needs_object_store:
            return ObjectStore
        return ProxyStore if is_transactional else PlainStore
