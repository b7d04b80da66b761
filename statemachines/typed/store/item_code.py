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
from statemachines.typed.codec.stored import Owners, claim_all, inline_copy, inline_test
from statemachines.typed.codec.stored_keys import pack_stored_key
from statemachines.typed.store.effects import EXACT_TYPES, is_unchanged
from statemachines.typed.store.layout import StateField
from statemachines.typed.store.table import Table
from statemachines.typed.values.encoding import Mismatch, record_to_bytes, to_bytes
from statemachines.typed.values.state import StateError

EncodeChanges = Callable[[Table, Owners], tuple[dict[Any, Any], int]]
"""Returns the stored form of a table's added and changed items, and the checksum of its changes.

It stores nothing. The checksum equals that of ``effects.dict_checksum``.
"""

_TEMPLATE = """\
old, removed = table._stored, table._removed
changes, checksum, added_count = {{}}, 0, 0
try:
    for key, is_assigned in table._touched.items():
        before = old.get(key, MISSING)
        if before is MISSING or (removed and key in removed):
            stored_key, is_assigned = {copy_key}, True
            position = added_count = added_count + 1
            if stored_key != key:
                raise Mismatch("this key " + UNEQUAL_KEY_TEXT)
        else:
            stored_key, position = key, 0
        value = peek(table, key)
        if {can_change}:
            row = MISSING if is_assigned else table._rows.get(key, MISSING)
            if {has_matcher} and row is not MISSING and matches(value, row):
                stored = before
            elif {has_scalar_test}:
                stored = record_to_bytes(new_row := pack(value))
                if row is not MISSING:
                    is_assigned = has_other_scalars(row, new_row)
            else:
                stored = encode(value)
            claim_all(value, path, owners)
            if not {is_encoded} or len(stored) > SMALL_BYTES:
                check_size(stored, "one of its values")
            if not is_assigned and (stored is before or is_same(before, stored)):
                continue
            if {has_scalar_test} and row is not MISSING and table._index_entries is not None:
                table._index_entries.compare_rows(key, stored, row, new_row)
        elif is_assigned:
            stored = {encode}
        else:
            continue
        changes[stored_key] = stored
        if position or before != stored or not is_unchanged(before, stored):
            plain = stored_key
            if type(plain) not in EXACT_TYPES and (table._has_bool_keys or not ({is_exact_key})):
                plain = pack_key(old, plain)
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


def generate_encode_changes(
    field: StateField, copy_key: Convert, check_size: Callable[[Any, str], None], small_bytes: int
) -> EncodeChanges:
    """Return the function for one dictionary field.

    Args:
        field: The field.
        copy_key: Validates a new key, and returns it as it is stored.
        check_size: Warns if the stored form of a mutable value is large.
        small_bytes: The size of an encoded value up to which it never does.
    """
    keys = field.key_form
    values = field.value_form
    tests = values.row_tests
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
        matches=tests.matches,
        has_other_scalars=tests.has_other_scalars,
        pack=values.serializer.pack,
        encode=values.encode,
        is_same=values.is_same,
        peek=dict.get,  # does not decode a value
        is_unchanged=is_unchanged,
        to_bytes=to_bytes,
        record_to_bytes=record_to_bytes,
        crc32=crc32,
        Mismatch=Mismatch,
        StateError=StateError,
        MISSING=object(),
        SMALL_BYTES=small_bytes,
        EXACT_TYPES=EXACT_TYPES,
        UNEQUAL_KEY_TEXT=UNEQUAL_KEY_TEXT,
    )
    source = _TEMPLATE.format(
        copy_key=inline_copy(keys.serializer.schema, "key", "copy_key"),
        encode=inline_copy(values.serializer.schema, "value", "encode"),
        is_exact_key=inline_test(keys.serializer.schema, "plain"),
        can_change=values.can_change,
        is_encoded=values.is_encoded,
        has_matcher=values.is_passive and tests.matches is not None,
        has_scalar_test=values.is_passive and tests.has_other_scalars is not None,
    )
    code.add(*source.splitlines())
    return code.define()
