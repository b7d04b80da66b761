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


def conflict_puts(kept_as: str, changes: Sequence[Change]) -> tuple[Put, list[Put]]:
    """Return the operations that save the index of a write under ``kept_as``, and its values."""
    names = {
        key: None if value is None else f"{kept_as}/{place}"
        for place, (key, value, _) in enumerate(changes)
    }
    values = [
        Put(f"{kept_as}/{place}", value, content_type)
        for place, (_, value, content_type) in enumerate(changes)
        if value is not None
    ]
    return Put(kept_as, json_value(names), JSON), values


def split_index(index: Put) -> tuple[Put, Put]:
    """Return an empty placeholder for an oversized index, and the index as a saved value."""
    return Put(index.key, b"{}", JSON), Put(f"{index.key}/index", index.value)


def halves(put: Put) -> tuple[Put, Put]:
    """Split a saved value, or a part of one, into two parts."""
    middle = len(put.value) // 2
    return Put(f"{put.key}/0", put.value[:middle]), Put(f"{put.key}/1", put.value[middle:])


async def read_saved(store: EdgeConfigClient, kept_as: str) -> dict[str, bytes | None]:
    """Return the values of a saved write by key, with None for a deletion. Empty if it is gone."""
    index = (await store.get(kept_as)).item
    if index is None:
        return {}
    names: dict[str, str | None] = json.loads(index.value)
    names = names or json.loads(await _value(store, f"{kept_as}/index") or b"{}")
    return {key: None if at is None else await _value(store, at) for key, at in names.items()}


async def _value(store: EdgeConfigClient, at: str) -> bytes | None:
    whole = (await store.get(at)).item
    if whole is not None:
        return whole.value
    parts = [item.value async for item in store.items(f"{at}/")]
    return b"".join(parts) if parts else None
