"""``convert_each``, a migration of records one by one, which writes hardly wait for.

The full rehearsal converts every record in the background. A record's result depends only on its
stored form, which is immutable, so it stays valid while the state holds that very object. The final
rehearsal, for which writes pause, converts only the others. A replica without such results, as in a
replay, converts all records and gets the same state.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from decimal import getcontext
from itertools import compress, repeat
from operator import is_not
from types import FunctionType
from typing import Any, NamedTuple, NoReturn, cast, get_args

from statemachines.typed.codec.stored import StoredForm
from statemachines.typed.store.base import Store
from statemachines.typed.store.index_entries import IndexEntries, Trees
from statemachines.typed.store.layout import StateField, StateLayout
from statemachines.typed.store.object_store import ObjectStore
from statemachines.typed.store.table import Table
from statemachines.typed.values import stepwise
from statemachines.typed.values.decimal_context import settings_of
from statemachines.typed.values.encoding import Mismatch
from statemachines.typed.values.identity import identity
from statemachines.typed.values.sorted_map import SortedMap
from statemachines.typed.values.state import StateError
from statemachines.typed.values.switches import old_lookups, switch_positions

_MISSING = object()
_UNASSIGNED: ContextVar[list[_Conversion]] = ContextVar("unassigned_conversions")
"""The results of ``convert_each`` in the running migration that no field is known to hold."""


def convert_each[K, Old, New](
    items: Mapping[K, Old], function: Callable[[Old], New]
) -> dict[K, New]:
    """In a migration, convert each value of one of the state's dictionaries.

    Assign the result to a ``dict`` or ``SortedMap`` field of the new state, and do not read it. The
    field then holds ``{key: function(value) for key, value in items.items()}``. Unlike that
    comprehension, this does almost all its work before writes pause.

    Each node converts the records in the background, and keeps the results, so it needs memory for
    both versions of the dictionary. At the switch, it converts only the records that have changed
    since, and copies the rest.

    The field must have the same type of key. To drop or add records, do that in the old dictionary
    before the call. If the migration or the function uses a shared object, such as a cache or a
    metric, writes wait for the whole conversion, unless you pass ``background_rehearsal=True`` to
    ``Machine``.

    Args:
        items: A dictionary that is a field of the old state.
        function: Returns the new value for an old one, which it may change and return. It must
            depend on nothing else, so it cannot have default arguments or use the variables of an
            enclosing function.

    Raises:
        TypeError: ``function`` could depend on something else.
    """
    if (
        type(function) is not FunctionType
        or function.__closure__
        or function.__defaults__
        or function.__kwdefaults__
    ):
        raise TypeError(
            "convert_each needs a plain function of one value, without default arguments or"
            f" variables of an enclosing function, not {function!r}. If a record's result depends"
            " on other data, use a dictionary comprehension"
        )
    return convert_lazily(items, function)


def convert_lazily[K, Old, New](items: Mapping[K, Old], function: Any) -> dict[K, New]:
    """Like ``convert_each``, for a function that is known to depend only on its argument."""
    table = items._values if isinstance(items, SortedMap) else items
    if not isinstance(table, Table):  # a unit test, or a plain state
        return {key: function(value) for key, value in items.items()}
    conversion = _Conversion(table, _current_items(items, table), function)
    _UNASSIGNED.get([]).append(conversion)
    return cast("dict[K, New]", conversion)


def _current_items(items: Mapping[Any, Any], table: Table) -> dict[Any, Any]:
    """Return the stored form of the items, with what the migration has changed so far."""
    stored = table._stored
    if table._touched or table._removed:
        stored = stepwise.join(stepwise.split(stored))
        for key in table._removed:
            del stored[key]
        key_form = StoredForm(get_args(table._annotation)[0], is_key=True)
        for key in filter(table.__contains__, list(table._touched)):
            try:
                stored[key_form.copy_key(key)] = table._form.encode(table[key])
            except Mismatch as error:
                raise StateError(f"{table._path}[{key!r}]: {error}") from None
    if items is not table:  # a ``SortedMap`` does not store its items in their order
        stored = {key: stored[key] for key in items}
    return stored


class _Conversion:
    """Stands for the result of ``convert_each`` until the migration has returned."""

    def __init__(self, source: Table, items: dict[Any, Any], function: FunctionType) -> None:
        self._source = source
        self._items = items
        self._function = function

    def __repr__(self) -> str:
        return f"convert_each({self._source._path}, {self._function.__qualname__})"

    def _refuse(self, *_: object) -> NoReturn:
        raise TypeError(
            f"the result of {self!r} can only be assigned to a field of the new state. To read or"
            " change items, do that in the old state first"
        )

    __getitem__ = __setitem__ = __delitem__ = __contains__ = __iter__ = __len__ = _refuse
    get = items = keys = values = pop = setdefault = update = __or__ = __ror__ = _refuse


class _Result(NamedTuple):
    """Stored items before and after a conversion, and the index entries of the latter."""

    old: dict[Any, Any]
    new: dict[Any, Any]
    trees: Trees


@dataclass(frozen=True, slots=True)
class ConversionCache:
    """The conversions of one machine's full rehearsals. Its copies share ``results``.

    Attributes:
        results: By the version that they lead to, and whatever else they depend on. A rehearsal's
            thread adds them, and nothing changes one.
        is_rehearsal: Whether the migrated store is discarded. Only then can its items be kept here.
    """

    results: dict[tuple[int, object], _Result] = field(default_factory=dict)
    is_rehearsal: bool = False

    def forget_through(self, version: int) -> None:
        """Free the results that the versions up to ``version`` needed."""
        for key in [key for key in list(self.results) if key[0] <= version]:
            self.results.pop(key, None)

    def make_store(
        self, kind: type[Store], layout: StateLayout, migrate: Callable[[], Any], version: int
    ) -> Store:
        """Run the migration to ``version``, and return a store of this kind for its result."""
        unassigned: list[_Conversion] = []
        token = _UNASSIGNED.set(unassigned)
        try:
            state = migrate()
        finally:
            _UNASSIGNED.reset(token)
        items, trees = {}, {}
        for target in layout.fields.values():
            name = target.attribute
            if target.kind not in (dict, SortedMap):
                continue
            if type(conversion := getattr(state, name)) is not _Conversion:
                continue
            unassigned = [other for other in unassigned if other is not conversion]
            result = self._convert(target, conversion, version)
            value = getattr(layout.initial_state(), name)
            if kind is ObjectStore:  # it gets the stored form below, and need not encode it again
                items[name], trees[name] = result.new, _copy_trees(result.trees)
            else:
                values = target.value_form.load_all(result.new.values())
                value.clear()
                value.update(zip(result.new, values, strict=True))
            object.__setattr__(state, name, value)
        if unassigned:
            raise StateError(
                f"the migration does not use the result of {unassigned[0]!r}. Assign it directly"
                " to a dict or SortedMap field of the new state"
            )
        store = kind(layout, state)
        if items and isinstance(store, ObjectStore):
            store._install(items, trees)
        return store

    def _convert(self, target: StateField, conversion: _Conversion, version: int) -> _Result:
        source, items = conversion._source, conversion._items
        if get_args(source._annotation)[:1] != get_args(target.annotation)[:1]:
            raise StateError(
                f"{target.path}: {conversion!r} keeps the keys, but their type differs. Use the"
                " old key class itself, not a copy of it, or a dictionary comprehension"
            )
        rules = switch_positions(), repr(settings_of(getcontext()))
        name = version, (target.attribute, source._path, conversion._function.__code__, rules)
        known = self.results.get(name)
        if known is None:
            new = stepwise.join(_convert_part(target, conversion, p) for p in stepwise.split(items))
            entries = IndexEntries(target.indexes, new, {}, old_lookups())
        else:
            differs = map(is_not, items.values(), map(known.old.get, items, repeat(_MISSING)))
            changed = dict(compress(items.items(), differs))
            removed: dict[Any, None] = {}
            if target.indexes:
                # An entry holds its key, and equal keys can differ, as 1.0 and 1.00 do.
                removed = dict.fromkeys(_other_objects(known.old, items))
                changed = {key: items[key] for key in (*changed, *_other_objects(items, known.old))}
            changes = dict(_convert_part(target, conversion, changed))
            trees = _copy_trees(known.trees)
            entries = IndexEntries(target.indexes, known.new, trees, old_lookups())
            entries.commit(known.new, changes, removed)
            new = stepwise.join(
                zip(part, map(known.new.get, part), strict=True) for part in stepwise.split(items)
            )
            new.update(changes)
        result = _Result(items, new, entries.copy_trees())
        if self.is_rehearsal:
            self.results[name] = result
        return result


def _convert_part(
    target: StateField, conversion: _Conversion, items: dict[Any, Any]
) -> Iterator[tuple[Any, Any]]:
    source = conversion._source
    for key, value in zip(items, source._form.load_all(items.values()), strict=True):
        converted = conversion._function(value)
        try:
            yield key, target.value_form.store(converted, target.path, {})
        except Mismatch as error:
            raise StateError(f"{target.path}[{key!r}]: {error}") from None


def _other_objects(keys: Collection[Any], known: Collection[Any]) -> Iterator[Any]:
    """Yield the keys that are not the very objects in ``known``."""
    identities = set(map(identity, known))
    return (key for key in keys if identity(key) not in identities)


def _copy_trees(trees: Trees) -> Trees:
    return {signature: tree.copy() for signature, tree in trees.items()}
