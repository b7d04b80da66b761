"""``carry_over``, a migration that matches the fields of two state classes by their wire names."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection
from typing import Any, get_args, get_origin

from statemachines.typed.codec.serialization import (
    annotation_of_default,
    form_of,
    unwrap_annotation,
)
from statemachines.typed.codec.serializers import Serializer
from statemachines.typed.conversion import RemovedFields, convert_value, strip_subscripts
from statemachines.typed.record_migration import convert_lazily
from statemachines.typed.values.encoding import Mismatch, from_bytes, to_bytes
from statemachines.typed.values.names import declared_fields
from statemachines.typed.values.records import Decoding
from statemachines.typed.values.sorted_map import SortedMap
from statemachines.typed.values.state import StateError


def carry_over[S](old: object, cls: type[S], *, without: Collection[str] = ()) -> S:
    """In a migration, return a new state in which every field keeps its old value.

    Fields are matched by their wire names, also in nested records, which become instances of the
    new classes. A record keeps its value even if the field's default has changed, and a new field
    gets its default. A dictionary of changed records is converted as by ``convert_each``, so do not
    read it afterwards. Assign the new fields, and those in ``without``, to the result.

    Stored records omit the values that equal their defaults, so changing a default needs this
    migration, just as removing a field does. Describe the deployed state in old classes, and pass
    their machine as ``previous=``:

    - An old class must have its fields in the deployed order. A subclass of the new class adds its
      fields at the end, so if the removed field was not the last, copy that one class instead.
    - A command that takes the record as a field needs an old class too. If you change a default of
      that record, also rename the new command, because clients omit defaults. Clients can use it
      only after the switch.
    - ``__removed_fields__ = ("icon",)`` in the new class lets a client read a result that still has
      the field: one from before the switch, or from a retried idempotency key. Without it, the call
      raises ``AnswerInvalid``. It does not work in a union of several records.
    - A client with the old classes needs a default for the removed field.

    Args:
        old: The old state.
        cls: The class of the new state.
        without: The fields that you have removed, and those of the state that you convert yourself.
            ``"orders"`` is a field of the state, and ``"orders.note"`` one of the records in it.
            In a record that contains itself, one entry covers every depth.

    Raises:
        StateError: A field would be lost that is not in ``without``, or its new type does not fit.
    """
    if isinstance(without, str):
        raise TypeError(f"without= takes a list of names: write without=[{without!r}]")
    if isinstance(old, type) or not issubclass(type(cls), type):
        raise TypeError("carry_over takes the old state and the new class: carry_over(old, Shop)")
    new: Any = cls()
    targets = {each.wire_name: each for each in declared_fields(cls)}
    for source in declared_fields(old.__class__):
        if (path := source.wire_name) in without:
            continue
        if (target := targets.get(path)) is None:
            raise _explain(f"the field {path} was removed or renamed")
        value, default = getattr(old, source.name), getattr(new, target.name)
        old_default = source.default_factory() if callable(source.default_factory) else value
        before = unwrap_annotation(annotation_of_default(source.annotation, old_default))
        after = unwrap_annotation(annotation_of_default(target.annotation, default))
        if before != after and _has_same_keys(before, after):
            forms = [form_of(get_args(each)[1], (), Decoding.STATE) for each in (before, after)]
            value = convert_lazily(value, _make_converter(forms, path, without))
            if type(value) is dict:  # outside a node
                value = type(default)(value)
        elif before != after:
            forms = [
                form_of(before, (), Decoding.STATE, old_default),
                form_of(after, (), Decoding.STATE, default),
            ]
            if isinstance(old_default, defaultdict):  # the live field is a ``Table``
                value = defaultdict(old_default.default_factory, value.items())
            value = _make_converter(forms, path, without)(value)
        object.__setattr__(new, target.name, value)
    result: S = new
    return result


def _has_same_keys(before: Any, after: Any) -> bool:
    are_tables = all(get_origin(each) in (dict, SortedMap) for each in (before, after))
    return are_tables and get_args(before)[0] == get_args(after)[0]


def _make_converter(
    forms: list[Serializer], path: str, without: Collection[str]
) -> Callable[[Any], Any]:
    old, new = forms
    removed = RemovedFields.resolve(without, old.schema, path)

    def convert(value: Any) -> Any:
        plain = from_bytes(to_bytes(old.pack(value)))
        try:
            return new.unpack(convert_value(plain, old.schema, new.schema, path, removed))
        except Mismatch as error:
            raise _explain(strip_subscripts(str(error))) from None

    return convert


def _explain(reason: str) -> StateError:
    return StateError(
        f"carry_over would lose data, because {reason}. To drop a removed field, name it in"
        " without=[...]. To convert a field of the state yourself, name that one, and assign it"
    )
