"""The top-level fields of a state as tables, for ``paxos inspect`` to print or export."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

import click

from paxos.cli.data.shapes import Shape, shape_of
from paxos.core.state_machine import StateMachine
from statemachines import typed
from statemachines.common.requests import RequestInvalid
from statemachines.edge_config.decoded_entries import DecodedEntries
from statemachines.edge_config.json_client import plain
from statemachines.edge_config.keys import parse_key, printable_key, to_stored_key
from statemachines.edge_config.machine import EdgeConfig
from statemachines.typed.interface import call_with_stack, is_record, scan_state

CONFIG_FIELD = "entries"
"""The only field of a configuration store."""


@dataclass
class Field:
    """A field, whose value is decoded on first use. It is valid only inside ``read_fields``."""

    shape: Shape
    _read: Callable[[], Any]

    @cached_property
    def value(self) -> Any:
        """The whole value."""
        return self._read()

    @property
    def is_table(self) -> bool:
        """Whether it has rows: it is a dictionary, or a collection whose keys are positions."""
        shape = self.shape
        return shape.kind in (dict, list) and not (shape.is_optional or shape.fields(dict))

    @property
    def key(self) -> Shape:
        """The shape of the rows' keys."""
        return self.shape.key if self.shape.kind is dict else shape_of(int)

    @property
    def row(self) -> Shape:
        """The shape of the rows' values."""
        return self.shape.value if self.shape.kind is dict else self.shape.item

    @property
    def columns(self) -> Mapping[str, Shape]:
        """The fields of the rows' values. Empty unless all are records of one class."""
        row = self.row
        return row.fields(row.kind) if is_record(row.kind) and not row.is_optional else {}

    def rows(self) -> Iterable[tuple[Any, Any]]:
        """Return the keys and values."""
        rows: Iterable[tuple[Any, Any]]
        rows = self.value.items() if self.shape.kind is dict else enumerate(self.value)
        return rows

    def key_to_text(self, key: Any) -> str:
        """Return a key in the form that ``find`` takes."""
        return self.key.key_to_text(key)

    def find(self, text: str, *, is_exact: bool = False) -> list[Any]:
        """Return the value whose key has this text, in a list that is empty if there is none.

        It decodes only that value. With ``is_exact``, ``7`` is never "7" if keys can be integers.
        """
        keys = (is_exact and self.key.parse_json_key(text)) or self.key.parse_key(text)
        rows = self.value
        if self.shape.kind is dict:
            return [rows[key] for key in keys if key in rows][:1]
        rows = rows if isinstance(rows, Sequence) else list(rows)
        return [rows[key] for key in keys if 0 <= key < len(rows)][:1]

    def find_stored(self, text: str | None) -> object:
        """Return the stored form of what ``find`` returns, if decoding loses a part of it."""
        return None


class _ConfigField(Field):
    """The entries of a configuration store. Keys are written as for ``paxos config``."""

    def __init__(self, machine: EdgeConfig) -> None:
        self._entries = DecodedEntries(machine)
        super().__init__(shape_of(dict), self._entries.read_all)

    def key_to_text(self, key: str) -> str:
        return printable_key(key)

    def find(self, text: str, *, is_exact: bool = False) -> list[Any]:
        return [plain(*stored)] if (stored := self.find_stored(text)) else []

    def find_stored(self, text: str | None) -> tuple[bytes, str] | None:
        if text is None:
            return None
        stored = self._entries.read_stored(to_stored_key(text))
        with suppress(RequestInvalid):  # then it is no encoded key
            stored = stored or self._entries.read_stored(to_stored_key(parse_key(text)))
        return stored


def read_fields[R](machine: StateMachine, function: Callable[[Mapping[str, Field]], R]) -> R:
    """Call a function with a state's fields. A loop over a dictionary keeps few values in memory.

    Raises:
        click.UsageError: The machine is neither typed nor a configuration store.
    """

    def call(state: Any) -> R:
        shapes = shape_of(state.__class__).fields(state.__class__)
        return function({n: Field(s, partial(getattr, state, n)) for n, s in shapes.items()})

    if isinstance(machine, typed.Machine):
        return call_with_stack(lambda: scan_state(machine, call))
    if not isinstance(machine, EdgeConfig):
        raise click.UsageError(
            "only a typed state machine or a configuration store has fields; use paxos.open_history"
        )
    return call_with_stack(function, {CONFIG_FIELD: _ConfigField(machine)})
