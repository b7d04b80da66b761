"""The dictionaries that are large enough to cause an election, for ``paxos doctor``."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from paxos.codec.configuration_json import configuration_from_fields
from paxos.operations.diagnostics import Diagnostic
from paxos.operations.preflight import PreflightResult
from paxos.operations.settings import reported_settings

RESIZE_ITEMS_PER_S = 2_500_000
"""About how fast Python resizes a dictionary. It holds the GIL, so the node seems dead."""


def check_dictionaries(documents: Sequence[Mapping[str, Any]]) -> Iterator[PreflightResult]:
    """Report the largest dictionary, if resizing it can outlast any node's election timeout."""
    sizes = [
        (count, machine, field)
        for each in documents
        for machine, fields in each.get("dictionaries", {}).items()
        for field, count in fields.items()
        if len(configuration_from_fields(each["configuration"]).configuration.voters) > 1
    ]
    count, machine, field = max(sizes, default=(0, "", ""))
    timeout_s = min(
        (each["election_timeout_s"]["value"] for each in reported_settings(documents).values()),
        default=math.inf,
    )
    if (resize_s := count / RESIZE_ITEMS_PER_S) > timeout_s:
        summary = f"the dictionary {field} of {machine} has {count:,} items"
        problem = Diagnostic(
            f"{summary}. Resizing it can stall a node for about {resize_s:.1f} s, which can cause"
            f" an election, because the election timeout is {timeout_s:g} s",
            f"set PAXOS_ELECTION_TIMEOUT_S={math.ceil(resize_s)} on every node, or split the"
            " dictionary; see docs/operate/monitoring.md#very-large-dictionaries",
        )
        yield PreflightResult("state size", summary, (problem,))
