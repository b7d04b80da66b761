"""Stored records that msgspec decodes into structs, which are twice as fast to use as dictionaries.

The struct takes the place of a record's outermost map, and its fields hold ordinary plain data.
msgspec validates the most common scalars, so the generated code need not. It refuses some valid
records, such as one with ``True`` or ``2**70`` in an ``int`` field. msgpack then decodes that one
into a dictionary, as it does every record of a schema that has no struct.

msgspec does not create the user's dataclass itself. That is no faster, it would turn the ``1`` in a
``float`` field into ``1.0``, and it would leave no row to detect a change with; see ``row_code``.
"""

from __future__ import annotations

import json
from functools import lru_cache, reduce
from operator import or_
from types import GenericAlias, NoneType
from typing import Any, NamedTuple

from msgspec import UNSET, Struct, defstruct
from msgspec.msgpack import Decoder

from statemachines.typed.codec.arms import Schema, kinds_in, schema_content, schema_kind, union_arms
from statemachines.typed.codec.function_source import FunctionSource
from statemachines.typed.values.encoding import EXACT_SCALARS, Decode, unpack_stored_extension

_PREFIX = "field_"  # a record may have a field named ``get``
_KINDS_WITHOUT_ARRAYS = frozenset(
    {"scalar", "literal", "enum", "text", "secret", "fields", "optional", "union"}
)


class StructRow(Struct, kw_only=True, forbid_unknown_fields=True, gc=False):
    """The base class of the structs. A field that the record omits is ``UNSET``."""

    def get(self, wire_name: str, default: Any) -> Any:
        """Like ``dict.get``."""
        value = getattr(self, _PREFIX + wire_name)
        return default if value is UNSET else value


class StructDecoders(NamedTuple):
    """A struct, and the ``shortcut`` of ``from_stored_value`` for one and for an array of them."""

    cls: type | None = None
    decode_one: Decode | None = None
    decode_array: Decode | None = None


def make_struct_decoders(schema: Schema) -> StructDecoders:
    """Return the decoders for a record's schema. They are None if it has no struct."""
    return _make_decoders(json.dumps(schema_content(schema)))


@lru_cache(1024)  # a test creates one machine thousands of times
def _make_decoders(content: str) -> StructDecoders:
    fields: list[Any] = []
    names = {}
    for name, (schema, default) in json.loads(content).items():
        if not (name.isascii() and name.isidentifier()) or (kind := _plain_type(schema)) is None:
            return StructDecoders()
        names[_PREFIX + name] = name
        fields.append((_PREFIX + name, kind) if default is None else (_PREFIX + name, kind, UNSET))
    row = defstruct("Row", fields, bases=(StructRow,), kw_only=True, rename=names)
    kinds: tuple[Any, ...] = row, GenericAlias(tuple, (row, ...))
    decoders = [Decoder(each, ext_hook=unpack_stored_extension).decode for each in kinds]
    return StructDecoders(row, *decoders)


def _plain_type(schema: Schema) -> Any:
    """Return a type for which msgspec returns what msgpack does, or None if there is none.

    For ``Any``, msgspec would return an array as a list. Plain data has tuples.
    """
    if types := validated_types(schema):
        return reduce(or_, types)
    if _KINDS_WITHOUT_ARRAYS.issuperset(kinds_in(schema)):
        return Any
    kind, content = schema_kind(schema), schema_content(schema)
    if kind == "optional":
        return None if (inner := _plain_type(content)) is None else inner | None
    if kind in ("items", "set"):
        parts = [_plain_type(content), ...]
    elif kind == "map":
        parts = [_plain_type({"tuple": content}), ...]
    elif kind == "tuple":
        parts = list(map(_plain_type, content))
    else:
        return None
    return None if None in parts else GenericAlias(tuple, tuple(parts))


def validated_types(schema: Schema) -> list[type]:
    """Return the types to which a struct limits a value. It is empty if msgspec does not check."""
    arms = union_arms(schema)
    types = [each for each in EXACT_SCALARS if each.__name__ in arms]
    is_simple = len(types) == len(arms) == 1 + (NoneType in types)  # ``X`` or ``X | None``
    return types if is_simple else []


class MapReader:
    """Writes the source that reads a field from a record's plain data.

    Args:
        code: The function that gets the source.
        variable: Its variable for the plain data.
    """

    def __init__(self, code: FunctionSource, variable: str) -> None:
        self._refer_to = code.refer_to
        self._variable = variable

    def has(self, wire_name: str) -> str:
        """Return the condition that the field is not omitted."""
        return f"{self._refer_to(wire_name)} in {self._variable}"

    def read(self, wire_name: str) -> str:
        """Return the value of a field that is not omitted."""
        return f"{self._variable}[{self._refer_to(wire_name)}]"

    def get(self, wire_name: str, default: Any) -> str:
        """Return the value of the field, or a default."""
        return f"{self._variable}.get({self._refer_to(wire_name)}, {self._refer_to(default)})"


class StructReader(MapReader):
    """The same for a ``StructRow``."""

    def has(self, wire_name: str) -> str:
        """See ``MapReader``."""
        return f"{self.read(wire_name)} is not {self._refer_to(UNSET)}"

    def read(self, wire_name: str) -> str:
        """See ``MapReader``."""
        return f"{self._variable}.{_PREFIX}{wire_name}"

    def get(self, wire_name: str, default: Any) -> str:
        """See ``MapReader``."""
        return f"({self.read(wire_name)} if {self.has(wire_name)} else {self._refer_to(default)})"
