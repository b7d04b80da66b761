"""The comparison of two stored forms of a record, field by field, without decoding the record."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgpack import unpackb

from statemachines.typed.values.encoding import to_bytes


def find_changed_fields(old: bytes, new: bytes, names: Iterable[str]) -> list[str]:
    """Return those of some wire names whose encodings differ."""
    before, after = _split(old), _split(new)
    # Not ``==``: for example, True equals 1, but in a union the two may stand for other classes.
    return [
        name
        for name in names
        if (name in before) != (name in after)
        or to_bytes(before.get(name)) != to_bytes(after.get(name))
    ]


def _split(record: bytes) -> dict[str, Any]:
    fields: dict[str, Any] = unpackb(record, use_list=False, unicode_errors="surrogatepass")
    return fields
