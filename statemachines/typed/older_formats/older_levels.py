"""The frozen ways to apply a typed command: to a plain state, or below feature level 9.

Logs replay through this code, so what it does must never change, not even the stack depth that is
left to the user's code. Today's way is in ``Machine.apply``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from paxos.core.config import FEATURE_OBJECT_STATE, FEATURE_REQUEST_FORMAT_2
from paxos.core.state_machine import Stamp
from statemachines.typed.codec.serializers import Convert
from statemachines.typed.older_formats.legacy import LegacyStore
from statemachines.typed.older_formats.plain_store import PlainStore
from statemachines.typed.requests.calls import apply_command, encode_result
from statemachines.typed.requests.side_tables import SideTables
from statemachines.typed.store.object_store import ObjectStore


class _Machine(Protocol):
    """What a command needs from the machine that applies it."""

    _level: int
    _store: PlainStore | LegacyStore | ObjectStore
    _tables: SideTables

    def _decode_command(self, name: str, fields: Any, is_format_2: bool) -> Any: ...

    def _result_converter(self, name: str, fields: Any, is_format_2: bool) -> Convert | None: ...

    def _commit_outbox(self, at: Stamp) -> None: ...


class LegacyCommand:
    """A decoded command. The arguments after ``machine`` are the output of ``parse``.

    The machine computes ``finish(function(*arguments))`` itself, because a method that did so would
    take one stack frame from the command.

    Raises:
        CommandFailed: The command cannot be decoded.
    """

    function: Callable[..., Any]
    arguments: tuple[Any, ...]

    def __init__(
        self, machine: _Machine, name: str, fields: Any, is_format_2: bool, at: Stamp
    ) -> None:
        self._machine, self._at, store = machine, at, machine._store
        self._keeps_set_fields = machine._level >= FEATURE_OBJECT_STATE
        if at.feature < FEATURE_REQUEST_FORMAT_2 and not self._keeps_set_fields:
            is_format_2 = False  # so format 2 fails, as on the members that run an earlier release
        self._request = request = machine._decode_command(name, fields, is_format_2)
        self._add_defaults = machine._result_converter(name, fields, is_format_2)
        if isinstance(store, PlainStore):
            self.function, self.arguments = request.apply, (store.state, at)
            return
        # Only a state that no other store can hold is in an ``ObjectStore`` at these levels.
        has_objects = isinstance(store, ObjectStore)
        self.function = store.write
        self.arguments = (
            *(apply_command, request, at, self._add_defaults),
            *((True, machine._tables.outbox) if has_objects else (self._keeps_set_fields,)),
        )

    def finish(self, result: Any) -> bytes:
        """Return the encoded result, given what ``function`` has returned."""
        if isinstance(self._machine._store, PlainStore):
            return encode_result(self._request, result, self._add_defaults, self._keeps_set_fields)
        if self._machine._tables.outbox.staged:
            self._machine._commit_outbox(self._at)
        data: bytes = result
        return data
