"""The top-level fields of a state as tables, for ``paxos inspect`` to print or export."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, TypeVar

import click

from paxos.archive.history import view_state
from paxos.cli.data.shapes import Shape, shape_of
from paxos.core.state_machine import StateMachine
from statemachines import typed
from statemachines.typed.interface import call_with_stack, is_record, scan_state

R = TypeVar("R")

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

    def find(self, text: str) -> list[Any]:
        """Return the value whose key has this text, in a list that is empty if there is none."""
        rows = self.value if self.shape.kind is dict else dict(self.rows())
        return [rows[key] for key in self.key.parse_key(text) if key in rows][:1]


def read_fields(machine: StateMachine, function: Callable[[Mapping[str, Field]], R]) -> R:
    """Call a function with a state's fields. A loop over a dictionary keeps few values in memory.

    Raises:
        click.UsageError: The machine is neither typed nor a configuration store.
    """

    def call(state: Any) -> R:
        shapes = shape_of(state.__class__).fields(state.__class__)
        return function({n: Field(s, partial(getattr, state, n)) for n, s in shapes.items()})

    if isinstance(machine, typed.Machine):
        return call_with_stack(lambda: scan_state(machine, call))
    if (entries := view_state(machine)) is machine:
        raise click.UsageError(
            "only a typed state machine or a configuration store has fields; use paxos.open_history"
        )
    return call_with_stack(function, {CONFIG_FIELD: Field(shape_of(dict), lambda: entries)})
