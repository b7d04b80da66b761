"""The format in which an edge saves a write that the cluster did not apply.

The key ``AREA/conflicts/NUMBER-HASH`` holds the index, a JSON object. It maps each key of the write
to the key that holds its value, ``INDEX/POSITION``, or to null for a deletion. A value that exceeds
the cluster's limits is split: its parts are the keys below ``INDEX/POSITION/``, in key order. An
index that exceeds them is saved like a value at ``INDEX/index``, and ``INDEX`` holds ``{}``.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from statemachines.config_copy.outbox import Change
from statemachines.edge_config.client import EdgeConfigClient, Put, json_value
from statemachines.edge_config.format import JSON


def build_conflict_puts(record_key: str, changes: Sequence[Change]) -> tuple[Put, list[Put]]:
    """Return the operations that save the index of a write under ``record_key``, and its values."""
    names = {
        key: None if value is None else f"{record_key}/{position}"
        for position, (key, value, _) in enumerate(changes)
    }
    values = [
        Put(f"{record_key}/{position}", value, content_type)
        for position, (_, value, content_type) in enumerate(changes)
        if value is not None
    ]
    return Put(record_key, json_value(names), JSON), values


def split_index(index: Put) -> tuple[Put, Put]:
    """Return an empty placeholder for an oversized index, and the index as a saved value."""
    return Put(index.key, b"{}", JSON), Put(f"{index.key}/index", index.value)


def split_value(put: Put) -> tuple[Put, Put]:
    """Split a saved value, or a part of one, into two parts."""
    middle = len(put.value) // 2
    return Put(f"{put.key}/0", put.value[:middle]), Put(f"{put.key}/1", put.value[middle:])


async def read_conflict(store: EdgeConfigClient, record_key: str) -> dict[str, bytes | None]:
    """Return the values of a saved write by key, with None for a deletion. Empty if it is gone."""
    index = (await store.get(record_key)).item
    if index is None:
        return {}
    names: dict[str, str | None] = json.loads(index.value)
    names = names or json.loads(await _read_saved_value(store, f"{record_key}/index") or b"{}")
    return {
        key: None if value_key is None else await _read_saved_value(store, value_key)
        for key, value_key in names.items()
    }


async def _read_saved_value(store: EdgeConfigClient, value_key: str) -> bytes | None:
    unsplit_item = (await store.get(value_key)).item
    if unsplit_item is not None:
        return unsplit_item.value
    parts = [item.value async for item in store.items(f"{value_key}/")]
    return b"".join(parts) if parts else None
