"""The ``ages`` and ``edges`` workloads: bounded-staleness reads from replicas or from edges.

The history is not split by key. ``write`` sets one key in the cluster to a unique number, and
returns the revision. ``read`` reads that key with a staleness limit (``max_age``), and returns the
value, the revision and the data's age. ``offer`` writes a unique key at an edge. Some offers also
write a contested key, which other edges write too, to cause write conflicts. ``checkers.staleness``
checks the history.
"""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import Any

from jepsen_like.workload.base import (
    GeneratedOperation,
    InvalidResponse,
    Reply,
    Request,
    View,
    Workload,
)
from jepsen_like.workload.config import CONFIG_WORKLOAD, decode_number
from statemachines.edge_config import client as config
from statemachines.edge_config.client import AnswerInvalid, Put

SITE_KEY_PREFIX = "site/"
SETTING_KEY = f"{SITE_KEY_PREFIX}setting"
EDGE_WRITE_PREFIX = f"{SITE_KEY_PREFIX}offers/"
CONFLICT_KEY_PREFIX = f"{SITE_KEY_PREFIX}contested/"
EDGE_IDS = (0, 1)

MAX_AGES_S = (0.0, 0.05, 0.3, 5.0)
"""The ``max_age`` values, both shorter and longer than a typical fault."""

EDGE_MAX_AGES_S = (None, 3600.0)
"""The ``max_age`` values for reads at an edge.

With None, the edge always responds. With a large value, it also reports the age of its data.
"""

OPS_PER_CONFLICT_KEY = 200
"""The number of operations after which edges switch to a new key for their conflicting writes."""


def _generate_operation(rng: Random, view: View) -> GeneratedOperation:
    process = rng.choice(view.free)
    if rng.random() < 0.3:
        return GeneratedOperation(process, "write", view.number)
    return GeneratedOperation(process, "read", {"edge": None, "max_age": rng.choice(MAX_AGES_S)})


def _generate_for_edges(rng: Random, view: View) -> GeneratedOperation:
    process, edge, sample = rng.choice(view.free), rng.choice(EDGE_IDS), rng.random()
    if sample < 0.15:
        return GeneratedOperation(process, "write", view.number)
    if sample < 0.3:
        edge_write = {"edge": edge, "number": view.number, "contested": rng.random() < 0.3}
        return GeneratedOperation(process, "offer", edge_write)
    return GeneratedOperation(
        process, "read", {"edge": edge, "max_age": rng.choice(EDGE_MAX_AGES_S)}
    )


def _encode_request(f: str, _key: str | None, value: Any) -> Request:
    if f == "write":
        return Request("command", config.put_command(SETTING_KEY, b"%d" % value))
    if f == "read":
        return Request("query", config.get_query(SETTING_KEY))
    number = value["number"]
    puts = [Put(f"{EDGE_WRITE_PREFIX}{number}", b"%d" % number)]
    if value["contested"]:
        puts.append(Put(f"{CONFLICT_KEY_PREFIX}{number // OPS_PER_CONFLICT_KEY}", b""))
    return Request("command", config.transaction_command([], puts))


def _decode_reply(f: str, value: Any, response: bytes) -> Reply:
    try:
        if f == "write":
            return Reply(True, {"revision": config.decode_put(response).revision})
        if f == "offer":
            return Reply(config.decode_transaction(response).succeeded, value)
        item = config.decode_get(response).item
    except AnswerInvalid as error:
        raise InvalidResponse(str(error)) from error
    if item is None:
        return Reply(True, {"revision": 0, "value": None})
    return Reply(True, {"revision": item.mod_revision, "value": decode_number(item.value)})


STALENESS_WORKLOAD = Workload(
    name="ages",
    summary="bounded-staleness reads from any replica",
    model="ages",
    machine=CONFIG_WORKLOAD.machine,
    draw=_generate_operation,
    request=_encode_request,
    reply=_decode_reply,
    refusal=CONFIG_WORKLOAD.refusal,
    observed=lambda f, value: f == "read" and value["value"] is not None,
    learn=lambda *_: None,
    final=("read", {"edge": None, "max_age": 0.0}),
    settled=CONFIG_WORKLOAD.settled,
    keyed=False,
    asks="replicas",
    is_timed=True,
)

EDGE_WORKLOAD = replace(
    STALENESS_WORKLOAD,
    name="edges",
    summary="reads and writes at two `paxos edge` processes",
    model="edges",
    draw=_generate_for_edges,
    asks="edges",
)
