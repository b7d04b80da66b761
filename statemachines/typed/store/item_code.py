"""Generated code that validates and encodes the items that a call has touched in one table.

It runs for every command, and calls would take half of its time. So the template is filled in for
each field: the checks of the most common types are inlined, and the compiler drops the branch that
the field cannot take.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any
from zlib import crc32

from statemachines.typed.codec.function_source import FunctionSource
from statemachines.typed.codec.serializers import UNEQUAL_KEY_TEXT, Convert
from statemachines.typed.codec.stored import Owners, claim_all, inline_copy
from statemachines.typed.codec.stored_keys import pack_stored_key
from statemachines.typed.store.effects import EXACT_TYPES, is_unchanged
from statemachines.typed.store.layout import StateField
from statemachines.typed.store.table import Table
from statemachines.typed.values.encoding import Mismatch, to_bytes
from statemachines.typed.values.state import StateError

EncodeChanges = Callable[[Table, Owners], tuple[dict[Any, Any], int]]
"""Returns the stored form of a table's added and changed items, and the checksum of its changes.

It changes nothing. The checksum equals that of ``effects.dict_checksum``.
"""

_TEMPLATE = """\
old, removed = table._stored, table._removed
changes, checksum, added_count = {{}}, 0, 0
try:
    for key, is_assigned in table._touched.items():
        if key not in old or key in removed:
            stored_key, is_assigned = {copy_key}, True
            position = added_count = added_count + 1
            if stored_key != key:
                raise Mismatch("this key " + UNEQUAL_KEY_TEXT)
        else:
            stored_key, position = key, 0
        value = peek(table, key)
        if {can_change}:
            stored = encode(value)
            claim_all(value, path, owners)
            check_size(stored, "one of its values")
            if not (is_assigned or {has_other_scalars}) and is_same(old[key], stored):
                continue
        elif is_assigned:
            stored = {encode}
        else:
            continue
        changes[stored_key] = stored
        if position or old[key] != stored or not is_unchanged(old[key], stored):
            plain = stored_key if type(stored_key) in EXACT_TYPES else pack_key(old, stored_key)
            checksum += crc32(to_bytes((plain, stored, position)), seed) ** 2
except Mismatch as error:
    raise StateError(f"{{path}}[{{key!r}}]: {{error}}") from None
for key in removed:
    plain = key if type(key) in EXACT_TYPES else pack_key(old, key)
    checksum += crc32(to_bytes((plain,)), seed) ** 2
if len(old) - len(removed) + added_count != len(table):
    raise StateError(path + ": it was changed without its methods: change a copy, and assign that")
return changes, checksum
"""

_HAS_OTHER_SCALARS = "key in table._scalars and table._scalars[key] != read_scalars(value)"


def generate_encode_changes(
    field: StateField, copy_key: Convert, check_size: Callable[[Any, str], None]
) -> EncodeChanges:
    """Return the function for one dictionary field.

    Args:
        field: The field.
        copy_key: Validates a new key, and returns it as it is stored.
        check_size: Warns if the stored form of a mutable value is large.
    """
    keys = field.key_form
    values = field.value_form
    code = FunctionSource(
        "encode_changes",
        "table, owners",
        field.path,
        path=field.path,
        seed=field.checksum_seed,
        copy_key=copy_key,
        pack_key=partial(pack_stored_key, keys.pack_key),
        claim_all=claim_all,
        check_size=check_size,
        read_scalars=values.read_scalars,
        encode=values.encode,
        is_same=values.is_same,
        peek=dict.get,  # does not decode a value
        is_unchanged=is_unchanged,
        to_bytes=to_bytes,
        crc32=crc32,
        Mismatch=Mismatch,
        StateError=StateError,
        EXACT_TYPES=EXACT_TYPES,
        UNEQUAL_KEY_TEXT=UNEQUAL_KEY_TEXT,
    )
    source = _TEMPLATE.format(
        copy_key=inline_copy(keys.serializer.schema, "key", "copy_key"),
        encode=inline_copy(values.serializer.schema, "value", "encode"),
        can_change=values.can_change,
        has_other_scalars=values.read_scalars is not None and _HAS_OTHER_SCALARS,
    )
    code.add(*source.splitlines())
    return code.define()
