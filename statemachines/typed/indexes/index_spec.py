"""What a declared index covers: its attributes, checked against the annotations of the records."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from copy import copy
from enum import Enum
from inspect import getattr_static
from itertools import repeat, takewhile
from operator import attrgetter, methodcaller
from types import FunctionType, MemberDescriptorType, NoneType
from typing import Any, Literal, NamedTuple, get_args, get_origin

from statemachines.typed.codec.arms import kinds_in
from statemachines.typed.codec.serialization import (
    classes_in,
    form_of,
    record_fields,
    unwrap_annotation,
)
from statemachines.typed.values.annotations import alternatives
from statemachines.typed.values.names import (
    declared_fields,
    field_names,
    is_named_tuple,
    is_ordered,
    is_pydantic_model,
    is_record,
    is_typed_dict,
    wire_name,
)
from statemachines.typed.values.sort_keys import (
    SortKey,
    first_bytes,
    is_sorted_as_text,
    level_10_sort_key,
    sort_key,
    sorted_names,
)

_COLLECTION_TYPES = (list, set, frozenset, deque)


class _Step(NamedTuple):
    """One step from a record to an attribute's values."""

    convert: Callable[[Any], Any]
    is_many: bool
    """Whether ``convert`` returns a collection, whose items the next step gets."""
    wire_name: str


class Attribute:
    """One attribute of an index, such as ``"email"``, ``"tags"`` or ``"comments.author"``.

    Args:
        annotation: The annotation of the records.
        path: The name. It is empty for the record itself.

    Attributes:
        path: The constructor argument.
        is_many: Whether a record has a collection of values, and an entry for each.
        read: Returns the value of a record, or the list of its values.
        fields: The classes and the attribute names on the way.
        first_wire_name: That of the record's own field on the way, if the record has one class.
        classes: The classes of the values.
        has_ordered_records: Whether a value can contain a dataclass with ``order=True``.
        sorts_parsed_text: Whether a value can contain a path or a URL, whose text a parser decides.
        custom_orders: The records in a value whose ``__lt__`` the index cannot follow.
        signature: Is equal for two attributes that sort the same stored records in the same way.

    Raises:
        TypeError: The records lack it, or its values have no order.
    """

    def __init__(self, annotation: Any, path: str, *, is_key: bool = False) -> None:
        self.path = path
        self.fields: list[tuple[type, str]] = []
        self._steps: list[_Step] = []
        arms = list(alternatives(annotation))
        may_be_none = False
        for name in path.split(".") if path else ():
            arms = self._enter_collections(arms, methodcaller("values"))
            may_be_none |= NoneType in arms
            arms = self._enter_field(arms, name)
        if not is_key:
            arms = self._enter_collections(arms, _iterate)
            _check_ordered(arms, path)
        self.classes = [cls for arm in arms for cls in _classes_of(arm)]
        records = [c for arm in arms for c in classes_in(arm) if is_record(c)]
        self.has_ordered_records = any(map(is_ordered, records))
        self.custom_orders = [each for each in records if _has_custom_order(each)]
        self.sorts_parsed_text = any(is_sorted_as_text(c) for arm in arms for c in classes_in(arm))
        self.first_wire_name = self._steps[0].wire_name if self._steps else ""
        self.is_many = any(step.is_many for step in self._steps)
        self.read: Callable[[Any], Any] = self._read_all if self.is_many else self._read_one
        if path and not (
            self.is_many or may_be_none or any(is_typed_dict(c) for c, _ in self.fields)
        ):
            self.read = attrgetter(path)
        if path:
            subject = repr(path)
        else:
            subject = "the key" if is_key else "the value"
        self.signature = (
            tuple(step.wire_name for step in self._steps),
            tuple(sorted(_describe_order(arm, subject) for arm in arms)),
        )

    def _enter_collections(self, arms: list[Any], mapping_items: Callable[[Any], Any]) -> list[Any]:
        """Follow collections to their items. Of a mapping, take its keys or else its values."""
        while (kinds := [_collection_kind(arm) for arm in arms if arm is not NoneType]) and all(
            kinds
        ):
            if len(dict.fromkeys(kinds)) > 1:
                break
            is_mapping = kinds[0] is Mapping
            position = -1 if is_mapping and mapping_items is not _iterate else 0
            self._steps.append(
                _Step(mapping_items if is_mapping else _iterate, True, f"[{position}]")
            )
            inner = [get_args(arm)[position] for arm in arms if arm is not NoneType]
            arms = [each for annotation in inner for each in alternatives(annotation)]
            if len(self._steps) > 100:
                raise TypeError(f"{self.path!r} is a recursive collection")
        return arms

    def _enter_field(self, arms: list[Any], name: str) -> list[Any]:
        inner: list[Any] = []
        wire_names = []
        records = [arm for arm in arms if arm is not NoneType]
        for arm in records:
            cls = get_origin(arm) or arm
            if not (isinstance(cls, type) and (is_record(cls) or is_typed_dict(cls))):
                raise TypeError(
                    f"{_name_of(arm)} is not a record, so it has no field {name!r}: copy the"
                    " value that you look up into a field of its own"
                )
            fields = {each.name: each for each in record_fields(arm)}
            if name not in fields:
                hint = "An index takes fields, not properties. " if hasattr(cls, name) else ""
                if name.startswith("-"):
                    hint = "For a descending order, pass reverse=True to the lookup. "
                raise TypeError(
                    f"{cls.__qualname__} has no field {name!r}. {hint}Its fields are:"
                    f" {', '.join(fields)}"
                )
            self.fields.append((cls, name))
            wire_names.append(fields[name].wire_name)
            inner += alternatives(fields[name].annotation)

        def get(record: Any) -> Any:
            return record.get(name) if isinstance(record, dict) else getattr(record, name)

        self._steps.append(_Step(get, False, "|".join(sorted(dict.fromkeys(wire_names)))))
        return inner

    def _read_one(self, value: Any) -> Any:
        for step in self._steps:
            if value is not None:
                value = step.convert(value)
        return value

    def _read_all(self, record: Any) -> list[Any]:
        values = [record]
        for convert, is_many, _ in self._steps:
            outer = values
            values = []
            for each in outer:
                if not is_many:
                    values.append(None if each is None else convert(each))
                elif each is not None:
                    values += convert(each)
        return values

    def accepts(self, key: bytes) -> bool:
        """Whether the value with this sort key can be compared with those of the attribute."""
        return not self.classes or any(key[0] in first_bytes(each) for each in self.classes)


class IndexSpec:
    """One index of one state class.

    Args:
        state: The state class.
        name: The index's attribute of that class.
        field: The attribute of the indexed dictionary.
        paths: The names of the records' attributes.

    Attributes:
        label: Names the index in errors.
        field: The constructor argument.
        attributes: The attributes of the records.
        key: Describes the dictionary's keys, which order records with equal attributes.
        many_position: The position of the attribute that is a collection, or -1.
        sort_key: Encodes the values in its entries.
        has_own_order: Whether some of its records sort otherwise than below feature level 11.
        sorts_parsed_text: Whether one of its attributes or the key does; see ``Attribute``.
        decoding_runs_user_code: Whether a field of a decoded record can differ from the stored one.
        wire_name: That of the dictionary.
        signature: Is equal for two indexes that have the same entries for the same stored items.

    Raises:
        TypeError: The declaration does not fit the annotations.
    """

    def __init__(self, state: type, name: str, field: str, paths: Sequence[str]) -> None:
        self.label = f"{state.__qualname__}.{name}"
        self.field = field
        try:
            declared = _find_dictionary(state, field)
            key, record = (*get_args(unwrap_annotation(declared.annotation)), int)[:2]
            self.attributes = [Attribute(record, path) for path in paths or [""]]
            self.key = Attribute(key, "", is_key=True)
        except TypeError as error:
            raise TypeError(f"the index {self.label}: {error}") from None
        many = [each.path for each in self.attributes if each.is_many]
        if len(many) > 1:
            raise TypeError(
                f"the index {self.label} would need an entry for each pair from {many[0]} and"
                f" {many[1]}: declare one index for each"
            )
        self.many_position = next((i for i, a in enumerate(self.attributes) if a.is_many), -1)
        self.wire_name = declared.wire_name
        self.sort_key: SortKey = sort_key
        self.has_own_order = any(each.has_ordered_records for each in (*self.attributes, self.key))
        self.sorts_parsed_text = any(a.sorts_parsed_text for a in (*self.attributes, self.key))
        self.decoding_runs_user_code = any(map(_intercepts_fields, classes_in(declared.annotation)))
        signatures = [each.signature for each in (*self.attributes, self.key)]
        self.signature = (self.has_own_order, declared.wire_name, *signatures)
        self._level_10 = old = copy(self)
        old.sort_key = level_10_sort_key
        old.has_own_order = False
        old.signature = (False, declared.wire_name, *signatures)

    def in_order(self, old_lookups: bool) -> IndexSpec:
        """Return this declared index with today's order, or with that below feature level 11."""
        return self._level_10 if old_lookups else self

    def make_entries(
        self, records: Sequence[Any], ends: Sequence[bytes], columns: dict[Any, list[Any]]
    ) -> list[bytes]:
        """Return the entries of records, in any order.

        Args:
            records: The records.
            ends: For each record, the bytes that follow the attributes in its entries.
            columns: Caches the attributes' sort keys for other indexes of the same records.
        """
        before: list[Any] = [repeat(b"")]
        after: list[Any] = []
        many = None
        for attribute in self.attributes:
            if attribute.signature not in columns:
                encode = self._encode_distinct if attribute.is_many else self.sort_key
                columns[attribute.signature] = list(map(encode, map(attribute.read, records)))
            if attribute.is_many:
                many = columns[attribute.signature]
            else:
                (before if many is None else after).append(columns[attribute.signature])
        if many is None:
            return list(map(b"".join, zip(*before, ends, strict=False)))
        heads = map(b"".join, zip(*before, strict=False))
        tails = map(b"".join, zip(*after, ends, strict=True))
        rows = zip(heads, many, tails, strict=False)
        return [head + key + tail for head, keys, tail in rows for key in keys]

    def _encode_distinct(self, values: list[Any]) -> dict[bytes, None]:
        return dict.fromkeys(map(self.sort_key, values))


def _iterate(collection: Any) -> Iterator[Any]:
    """Yield the items in any order. The sets of the state would otherwise sort them."""
    return set.__iter__(collection) if isinstance(collection, set) else iter(collection)


def _find_dictionary(state: type, name: str) -> Any:
    fields = {each.name: each for each in declared_fields(state)}
    if name not in fields:
        raise TypeError(
            f"{state.__qualname__} has no field {name!r}. The first argument names the dictionary,"
            f" one of: {', '.join(fields)}"
        )
    annotation = unwrap_annotation(fields[name].annotation)
    if _collection_kind(annotation) is not Mapping:
        raise TypeError(
            f"{name} is {_name_of(annotation)}, but only a dict, defaultdict or typed.SortedMap can"
            " have an index: keep the records in one, by their IDs"
        )
    return fields[name]


def _collection_kind(annotation: Any) -> type | None:
    """Return ``Mapping`` or ``Sequence`` for a collection of any length, and otherwise None."""
    kind, inner = get_origin(annotation), get_args(annotation)
    if not isinstance(kind, type) or not inner or is_record(kind) or is_typed_dict(kind):
        return None
    if issubclass(kind, Mapping):
        return Mapping
    is_sequence = kind in (*_COLLECTION_TYPES, Sequence) or (kind is tuple and inner[-1] is ...)
    return Sequence if is_sequence else None


def _check_ordered(arms: list[Any], path: str) -> None:
    subject = repr(path) if path else "each value"
    for arm in arms:
        cls = get_origin(arm) or arm
        is_class = isinstance(cls, type) and not issubclass(cls, Enum)
        if is_class and (is_typed_dict(cls) or (is_record(cls) and not is_named_tuple(cls))):
            example = ".".join(filter(None, [path, *(f.name for f in record_fields(arm)[:1])]))
            raise TypeError(
                f"{subject} is a record of {cls.__name__}: name a field of it, such as {example!r}"
            )
        if _collection_kind(arm) or form_of(arm).mutable:
            raise TypeError(
                f"{subject} can be {_name_of(arm)}, which has no order: copy the value that you"
                " look up into a field with a simple type"
            )


def _describe_order(arm: Any, subject: str) -> str:
    """Return what the sort keys of stored values depend on, or raise TypeError if there are none.

    Classes that read the same bytes may sort them differently: a named tuple can gain a field, or
    become a dataclass, and an ``IntEnum`` sorts by numbers that are not stored.
    """
    schema = form_of(arm).schema
    classes = list(classes_in(arm))
    if any(hasattr(each, "get_secret_value") for each in classes):
        raise TypeError(f"{subject} has a secret, which a cursor would reveal: use its hash")
    if "recursive" in kinds_in(schema):
        raise TypeError(f"{subject} has the recursive type {_name_of(arm)}: use an ID instead")
    members = [(each.name, sort_key(each)) for each in _members_in(arm)]
    orders = [sorted_names(each) for each in classes if is_ordered(each)]
    records = [
        (wire_name(c), is_named_tuple(c), is_pydantic_model(c)) for c in classes if is_record(c)
    ]
    return repr([schema, members, records, orders])


def _intercepts_fields(cls: Any) -> bool:
    """Whether a record class has code that runs when a field is stored or read."""
    if not is_record(cls) or issubclass(cls, Enum):
        return False
    if isinstance(cls.__getattribute__, FunctionType) or type(cls).__call__ is not type.__call__:
        return True
    if is_named_tuple(cls):  # only a subclass can override anything
        subclasses = takewhile(lambda each: "_fields" not in vars(each), cls.__mro__)
        return any(name in vars(each) for each in subclasses for name in cls._fields)
    members = [type(getattr_static(cls, name, None)) for name in field_names(cls)]
    return cls.__new__ is not object.__new__ or any(
        each is not MemberDescriptorType and (hasattr(each, "__get__") or hasattr(each, "__set__"))
        for each in members
    )


def _has_custom_order(cls: type) -> bool:
    owner = next(each for each in cls.__mro__ if "__lt__" in vars(each))
    is_generated = getattr(vars(owner).get("__dataclass_params__"), "order", False)
    return owner not in (object, tuple) and not is_generated


def _members_in(annotation: Any) -> list[Enum]:
    classes = dict.fromkeys([*classes_in(annotation), *_classes_of(annotation)])
    return [member for cls in classes if issubclass(cls, Enum) for member in cls]


def _classes_of(arm: Any) -> Iterator[type]:
    if get_origin(arm) is Literal:
        yield from map(type, get_args(arm))
    elif isinstance(cls := get_origin(arm) or arm, type):
        yield cls


def _name_of(annotation: Any) -> str:
    return annotation.__qualname__ if isinstance(annotation, type) else str(annotation)
