"""The tuning keys of the nodes: their values and sources, and a difference that exposes data."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from paxos.cluster.model import SETTING_FIELDS
from paxos.cluster.tuning import ARGUMENT

NodeValues = Mapping[str, Mapping[str, Any]]
"""The ``value`` and the ``source`` of each key of a node, as ``describe_settings`` returns them."""

_SOURCE_TEXTS = {ARGUMENT: "settings= or --set", "file": "cluster.toml"}


def reported_settings(documents: Sequence[Mapping[str, Any]]) -> dict[str, NodeValues]:
    """Return every key of each node, by node ID. A node without a policy reports none."""
    return {
        str(each["node"]): with_defaults(policy["settings"])
        for each in documents
        if "settings" in (policy := each.get("policy") or {})
    }


def with_defaults(values: NodeValues) -> NodeValues:
    """Add the keys that a node does not set."""
    defaults = {
        key: {"value": each.default, "source": "default"} for key, each in SETTING_FIELDS.items()
    }
    return {**defaults, **values}


def summarize_settings(nodes: Mapping[str, NodeValues]) -> Iterator[str]:
    """Yield a line for each key that some node sets, with the value and source on every node."""
    for key in SETTING_FIELDS:
        if all(values[key]["source"] == "default" for values in nodes.values()):
            continue
        groups: dict[str, list[str]] = {}
        for node, values in nodes.items():
            value, source = values[key]["value"], values[key]["source"]
            text = f"{json.dumps(value)} ({_SOURCE_TEXTS.get(source, source)})"
            groups.setdefault(text, []).append(node)
        parts = (f"{text} on node {', '.join(ids)}" for text, ids in groups.items())
        yield f"{key} = {'; '.join(parts if len(groups) > 1 else groups)}"
