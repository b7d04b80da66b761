"""The store of a ``State``, which runs each call as a transaction on ordinary objects.

A field is decoded when the call first reads it, and is then an instance attribute. When the call
returns, the attributes are validated and encoded, and the instance forgets them. A call that fails
has therefore changed nothing. See ``cells`` for the fields, and ``snapshots`` for their format.
"""

from __future__ import annotations

import copy
import decimal
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, TypeVar

from statemachines.common.snapshot_records import encode_chunks, read_records
from statemachines.typed.cells import Cell, Change, make_cell
from statemachines.typed.encoding import Mismatch, from_bytes, to_bytes
from statemachines.typed.layout import CHUNK_BYTES_MAX, StateLayout
from statemachines.typed.lazy_state import make_lazy_state, read_only_copy
from statemachines.typed.plain_store import snapshot_serializer
from statemachines.typed.snapshots import encode_batches, restore_batch
from statemachines.typed.state import StateError, read_only_error
from statemachines.typed.stored import Owners
from statemachines.typed.table import CALL_FAILURES

R = TypeVar("R")


class ObjectStore:
    """Holds a state whose changes are validated, and discarded if the call fails.

    Args:
        layout: The state class.
        source: The instance whose values are copied.

    Raises:
        StateError: A value cannot be stored, or an attribute is not a field.
    """

    def __init__(self, layout: StateLayout, source: Any) -> None:
        self.layout = layout
        default, owners = layout.factory(), Owners()
        cells = self._cells = {
            f.attribute: make_cell(f, getattr(default, f.attribute)) for f in layout.fields.values()
        }
        self._defaults = {
            n: _encode(cell, getattr(default, n), owners) for n, cell in cells.items()
        }
        for name in layout.undeclared_attributes(source):
            raise layout.undeclared_attribute_error(name)
        owners.clear()
        for name, cell in cells.items():
            cell.install(_encode(cell, getattr(source, name), owners))
        self._opened_cells: list[Cell] = []
        opened_cells = self._opened_cells  # a closure over ``self`` would be a reference cycle

        def open_field(name: str) -> Any:
            if CALL_FAILURES.get(None) is None:
                raise StateError(f"{layout.cls.__qualname__} was kept from an earlier call")
            opened_cells.append(cells[name])
            return cells[name].open()

        self._live_state, self._attributes = make_lazy_state(layout, open_field, is_writable=True)
        self._view, self._viewed_attributes = make_lazy_state(
            layout, lambda name: read_only_copy(cells[name]), is_writable=False
        )

    @property
    def state(self) -> Any:
        """The committed state, for reading outside a call. Its fields are copies."""
        return self._view

    def copy(self) -> ObjectStore:
        """Return a copy that shares only immutable values with this store."""
        store = ObjectStore(self.layout, self.layout.factory())
        for name, cell in self._cells.items():
            store._cells[name].install(copy.copy(cell.stored))
        return store

    def with_layout(self, layout: StateLayout) -> ObjectStore:
        """Return this state as an instance of a compatible class. Do not change both stores.

        The result is that of a snapshot and a restore. But the containers share their items, which
        do not depend on the class unless their keys are records or only one class encodes them.
        """
        values, shared = self._stored_values(in_place=True), {}
        for name, old in self.layout.fields.items():
            new = layout.fields[name]
            if old.kind is None or self._is_default(old.attribute, values[old.attribute]):
                continue
            items = values[old.attribute]
            if new.value.is_encoded and not old.value.is_encoded:  # a union has gained a record
                items = (
                    list(map(to_bytes, items))
                    if old.kind is list
                    else {key: to_bytes(value) for key, value in items.items()}
                )
            values[old.attribute] = items
            if old.kind is list or not (old.key.load or new.key.load):
                shared[new.attribute] = values.pop(old.attribute)
        store = self.restore(layout, encode_chunks(self._snapshot_records(values)))
        for name, items in shared.items():
            store._cells[name].install(items)
        return store

    # --- transactions ---

    def write(self, function: Callable[..., R], *arguments: Any, finish: Any = None) -> R:
        """Call a function with the state. Keep its changes if it returns and they are valid.

        If ``finish`` is given, it is called instead of the commit.
        """
        failures: list[StateError] = []
        token, outer_context = CALL_FAILURES.set(failures), decimal.getcontext()
        decimal.setcontext(self.layout.decimal_context.copy())
        try:
            try:
                result = function(self._live_state, *arguments)
            except Exception as error:
                if failures and not isinstance(error, MemoryError):
                    raise failures[0] from None
                raise
            if failures:
                raise failures[0]
            if finish is None:
                for commit, *data in self._prepare(self._attributes).values():
                    commit(*data)
                self._viewed_attributes.clear()
            else:
                finish()
            return result
        except Mismatch as error:  # the result has the wrong type
            raise StateError(str(error)) from None
        finally:
            self._attributes.clear()
            while self._opened_cells:
                self._opened_cells.pop().close()
            decimal.setcontext(outer_context)
            CALL_FAILURES.reset(token)

    def read(self, function: Callable[..., R], *arguments: Any) -> R:
        """Call a function with the state, and raise StateError if it changes anything."""
        return self.write(function, *arguments, finish=self._refuse_changes)

    def dry_run(self, function: Callable[..., R], *arguments: Any) -> R:
        """Call a function that may change the state, and discard its changes."""
        return self.write(function, *arguments, finish=lambda: None)

    def effect_of(self, function: Callable[[Any], R]) -> tuple[R, dict[str, str]]:
        """Return a function's result and a text of its changes by field, and discard them."""
        changes: dict[str, Change] = {}
        result = self.write(
            function, finish=lambda: changes.update(self._prepare(self._attributes))
        )
        return result, {
            self._cells[n].field.path: repr(change[1:]) for n, change in changes.items()
        }

    def _prepare(self, attributes: Mapping[str, Any]) -> dict[str, Change]:
        changes, owners = {}, Owners()
        for name, value in list(attributes.items()):
            if name not in self._cells:
                raise self.layout.undeclared_attribute_error(name)
            cell = self._cells[name]
            try:
                if (change := cell.prepare(value, owners)) is not None:
                    changes[name] = change
            except Mismatch as error:
                raise StateError(f"{cell.field.path}: {error}") from None
        return changes

    def _refuse_changes(self) -> None:
        # Reading a missing key of a defaultdict adds it. A query may do that, and it is discarded.
        attributes = {
            name: value
            for name, value in self._attributes.items()
            if (cell := self._cells.get(name)) is None
            or not cell.has_defaultdict
            or cell.is_assigned(value)
        }
        for name in self._prepare(attributes):
            raise read_only_error(self._cells[name].field.path)

    # --- snapshots ---

    def snapshot(self, in_place: bool = False) -> Iterable[bytes]:
        """Return chunks that are encoded lazily. Unless ``in_place``, capture the state first."""
        return encode_chunks(self._snapshot_records(self._stored_values(in_place)), CHUNK_BYTES_MAX)

    def _stored_values(self, in_place: bool) -> dict[str, Any]:
        """Return each field's stored form. A commit changes only a dictionary in place."""
        return {
            name: cell.stored.copy() if type(cell.stored) is dict and not in_place else cell.stored
            for name, cell in self._cells.items()
        }

    def _is_default(self, attribute: str, stored: Any) -> bool:
        field, default = self._cells[attribute].field, self._defaults[attribute]
        if field.kind is None:
            return to_bytes(stored) == to_bytes(default)
        return len(stored) == len(default) and list(encode_batches("", field, stored)) == list(
            encode_batches("", field, default)
        )

    def _snapshot_records(self, values: dict[str, Any]) -> Iterator[tuple[Any, ...]]:
        for name, field in self.layout.fields.items():
            stored = values.get(field.attribute, self._defaults[field.attribute])
            if self._is_default(field.attribute, stored):
                continue
            if field.kind is None:
                yield name, stored if field.value.is_encoded else to_bytes(stored)
            else:  # an empty batch says that the initial items were removed
                yield from encode_batches(name, field, stored) if stored else [(name, b"", 0)]

    @classmethod
    def restore(cls, layout: StateLayout, chunks: Iterable[bytes]) -> ObjectStore:
        """Return the store that a snapshot holds. It may be the snapshot of a plain state.

        Raises:
            ConfigurationInvalid: The class lacks a field of the snapshot, or its type differs.
            SnapshotDamaged: The chunks are not a valid snapshot.
        """
        store, restored = cls(layout, layout.factory()), dict[str, Any]()
        for name, data, *batch in read_records(chunks):
            try:
                field = layout.fields[name]
                form = store._cells[field.attribute].form
                if field.kind is None:
                    value = form.serializer.unpack(from_bytes(data))
                    restored[field.attribute] = form.store(value, field.path, {})
                    continue
                items = restored.setdefault(field.attribute, [] if field.kind is list else {})
                if batch:
                    restore_batch(field, form, items, data, batch[0])
                    continue
                value = snapshot_serializer(field).unpack(from_bytes(data))
            except (KeyError, TypeError):
                raise layout.mismatch_error(name) from None
            if field.kind is list:
                items.append(form.store(value, field.path, {}))
            else:
                items[value[0]] = form.store(value[1], field.path, {})
        for name, stored in restored.items():
            store._cells[name].install(stored)
        return store


def _encode(cell: Cell, value: Any, owners: Owners) -> Any:
    try:
        return cell.encode(value, owners)
    except Mismatch as error:
        raise StateError(f"{cell.field.path}: {error}") from None
