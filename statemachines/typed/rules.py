"""The replicated rules of a typed machine that a feature level can change.

The level comes from the machine's schema, and not from the slot. ``Rules`` is today's behavior, and
the only one that a machine has by itself. ``paxos.upgrade`` has a subclass for each earlier level,
so a member that looks trivial here is a point at which an earlier level differed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from decimal import localcontext
from functools import partial
from typing import Any, ClassVar

from paxos.core.errors import MachineIncompatible
from paxos.core.state_machine import Stamp
from statemachines.typed import active_schema
from statemachines.typed.active_schema import SchemaDescription
from statemachines.typed.active_version import ActiveVersion
from statemachines.typed.gate import SchemaGate
from statemachines.typed.requests.base import parse
from statemachines.typed.requests.built_in import BUILT_IN_COMMANDS, is_named, parse_keyed
from statemachines.typed.requests.calls import encode_result
from statemachines.typed.requests.idempotency import KEYED_COMMAND
from statemachines.typed.requests.key_table import KeyTable
from statemachines.typed.requests.marks import SentCommand
from statemachines.typed.requests.outbox import Outbox
from statemachines.typed.store.base import Store
from statemachines.typed.store.layout import StateLayout
from statemachines.typed.store.object_store import ObjectStore
from statemachines.typed.store.plain_store import PlainStore
from statemachines.typed.values.decimal_context import Settings, context_of, warn_if_different

Scope = Callable[[], AbstractContextManager[Any]]


class PlainCommand:
    """A decoded command for a plain state. The last arguments are the output of ``parse``.

    The machine computes ``finish(function(*arguments))`` itself, because a method that did so would
    take one stack frame from the command.

    Raises:
        CommandFailed: The command cannot be decoded.
    """

    function: Callable[..., Any]
    arguments: tuple[Any, ...]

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
        self._request = version.decode_command(name, fields, is_format_2)
        self._add_defaults = version.result_converter(name, fields, is_format_2)
        self.function, self.arguments = self._request.apply, (store.state, at)

    def finish(self, result: Any) -> bytes:
        """Return the encoded result, given what ``function`` has returned."""
        return encode_result(self._request, result, self._add_defaults)


class Rules:
    """The rules of feature level 12 and later.

    Args:
        decimal: The settings of the ``decimal`` context: the schema's, or else the program's.

    Attributes:
        decimal: The constructor argument.
        scope: Creates the context in which the user's code runs if its outcome is replicated.
        query_scope: The same for queries.
    """

    level: ClassVar[int] = active_schema.LEVEL
    built_in_commands: ClassVar[frozenset[str]] = frozenset(BUILT_IN_COMMANDS)
    keeps_set_fields: ClassVar[bool] = True
    """Whether the pydantic models of commands and snapshots keep their ``model_fields_set``."""
    records_effects: ClassVar[bool] = True
    """Whether the checksums of an ``ObjectStore`` are part of the results digest."""
    command_classes: ClassVar[Mapping[type[Store], type[PlainCommand]]] = {PlainStore: PlainCommand}
    """How a command runs in each kind of store, unless it is an ordinary transaction."""

    def __init__(self, decimal: Settings) -> None:
        self.decimal = decimal
        self.scope: Scope = partial(localcontext, context_of(decimal))
        self.query_scope: Scope = self.scope

    # --- schemas ---

    def find_incompatibility(
        self, active: SchemaDescription, local: SchemaDescription, version: int
    ) -> str:
        """Return why a generation cannot run ``version`` under the active schema, or ``""``."""
        return active_schema.find_incompatibility(active, local, version)

    def check_decimal(self, layout: StateLayout) -> None:
        """Warn if the program asks for another ``decimal`` context than the schema has."""
        warn_if_different(layout.cls, self.decimal, layout.decimal_settings)

    def decimal_in_use(self, store: Store) -> Settings:
        """Return the settings under which commands run, for the next schema."""
        return self.decimal

    # --- stores ---

    def store_class(self, layout: StateLayout, is_transactional: bool) -> type[Store]:
        """Return the kind of store that runs a state class."""
        return ObjectStore if is_transactional or layout.needs_object_store else PlainStore

    def configure(self, store: ObjectStore) -> None:
        """Make a store follow these rules, whichever it has followed before."""
        store.set_lookups(old_lookups=False)
        store.constants = store.layout.constants

    def hand_over(self, store: Store, successor: Rules) -> Store:
        """Return the store as the rules of the next schema must find it."""
        return store

    def scope_snapshot(self, chunks: Iterable[bytes]) -> Iterable[bytes]:
        """Return a store's lazily encoded chunks, which any thread may read."""
        return chunks

    # --- requests ---

    apply_once = staticmethod(KeyTable.apply_once)  # a method would take a frame from the command

    def digest_for_key(self, gate: SchemaGate | None, command: bytes) -> bytes:
        """Return the ``fields_digest`` for ``apply_once``."""
        return b"" if gate is None else gate.digest_for_key(command)

    def repeats_key(self, keys: KeyTable, command: bytes, at: Stamp) -> bool:
        """Whether a command has a key that its caller has used."""
        if not is_named(command, KEYED_COMMAND):
            return False
        return keys.has_key(parse_keyed(parse(command)[1]).key, at)

    def stamp_for_sent(self, sent: SentCommand, at: Stamp) -> Stamp:
        """Return the stamp of an edge's command, whose random numbers are the same in a resend."""
        return at._with_seed(sent.seed)

    def scope_permissions(self, permissions: Iterable[Any]) -> Iterable[Any]:
        """Return what ``needs`` has returned for a plain state. It may be a generator."""
        return iterate_within(self.scope, iter(permissions))


RulesSelector = Callable[[SchemaDescription | None, Settings], Rules]
"""Returns the rules for a schema or for none, given the settings of the ``decimal`` context."""


def select_rules(active: SchemaDescription | None, decimal: Settings) -> Rules:
    """Return today's rules. Refuse an older schema, whose commands could get other results."""
    if active is None or not active_schema.is_current(active):
        raise MachineIncompatible(
            f"it has no schema of feature level {Rules.level}, and only a node or a replay has the"
            " rules of earlier levels"
        )
    return Rules(decimal)


def iterate_within[R](scope: Scope, items: Iterator[R]) -> Iterator[R]:
    """Yield the items, and produce each within a new scope."""
    while True:
        with scope():
            try:
                item = next(items)
            except StopIteration:
                return
        yield item
