"""The snapshot format of a ``State``.

It has one record for each field that differs from its default. The items of a container are in
batches instead: a record of the field, the concatenated encodings of the stored keys and values,
and their number. Restoring a batch takes one msgpack call.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from typing import Any, get_args

from statemachines.typed.codec.serialization import form_of
from statemachines.typed.codec.serializers import Serializer, fixed_tuple_serializer
from statemachines.typed.codec.stored import StoredForm
from statemachines.typed.store.layout import CHUNK_BYTES_MAX, StateField, ValueCodec
from statemachines.typed.values.encoding import concatenation_from_bytes, packer
from statemachines.typed.values.names import is_pydantic_model
from statemachines.typed.values.records import Decoding
from statemachines.typed.values.stepwise import CapturedDict

_Form = ValueCodec | StoredForm

_VALUES_PER_GROUP = 14  # the most whole pairs in an array whose header is one byte


def encode_batches(name: str, key: _Form, items: Any) -> Iterator[tuple[str, bytes, int]]:
    """Yield the records for the stored items of a list or mapping."""
    values = iter(items)
    if type(items) in (dict, CapturedDict):
        pack_key = key.pack_key if isinstance(key, StoredForm) else key.serializer.pack
        keys = items if key.load is None else map(pack_key, items)
        values = chain.from_iterable(zip(keys, items.values(), strict=True))
    pack = packer()
    batch = bytearray()
    length = 0
    while group := tuple(islice(values, _VALUES_PER_GROUP)):
        batch += memoryview(pack(group))[1:]  # without the header of the array
        length += len(group)
        if len(batch) >= CHUNK_BYTES_MAX:
            yield name, bytes(batch), length
            batch = bytearray()
            length = 0
    if length:
        yield name, bytes(batch), length


def restore_batch(key: _Form, form: _Form, items: Any, data: bytes, length: int) -> None:
    """Add a batch to the stored items of a list or mapping. ``form`` describes their values."""
    values = concatenation_from_bytes(data, length)
    if not values:
        return
    # The schema in force vouches for the rest, and decoding every item is what a batch avoids.
    (form.load or form.serializer.unpack)(values[-1])
    if type(items) is list:
        items += values
        return
    key.serializer.unpack(values[0])
    keys = values[::2] if key.load is None else map(key.serializer.unpack, values[::2])
    items.update(zip(keys, values[1::2], strict=True))


def snapshot_serializer(field: StateField, keep_set_fields: bool = False) -> Serializer:
    """Return the serializer for a field's records: a value, a list item, or a (key, value) pair."""
    parts = [field.key.serializer, field.value.serializer]
    if keep_set_fields and any(
        map(is_pydantic_model, field.key_form.classes + field.value_form.classes)
    ):
        annotations = get_args(field.annotation) if field.kind else [field.annotation]
        parts = [form_of(each, (), Decoding.STORED | Decoding.FIELDS_SET) for each in annotations]
    return parts[-1] if field.kind in (None, list) else fixed_tuple_serializer(parts)
