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

from jepsen_like.workload.base import AnswerSenseless, Draw, Reply, Request, View, Workload
from jepsen_like.workload.config import CONFIG, value_number
from statemachines.edge_config import client as config
from statemachines.edge_config.client import AnswerInvalid, Put

SCOPE = "site/"
SETTING, OFFERS, CONTESTED = f"{SCOPE}setting", f"{SCOPE}offers/", f"{SCOPE}contested/"
EDGES = (0, 1)

AGES_S = (0.0, 0.05, 0.3, 5.0)
"""The ``max_age`` values, both shorter and longer than a typical fault."""

EDGE_AGES_S = (None, 3600.0)
"""The ``max_age`` values for reads at an edge.

With None, the edge always responds. With a large value, it also reports the age of its data.
"""

CONTEST = 200
"""The number of operations after which edges switch to a new key for their conflicting writes."""


def _draw(rng: Random, view: View) -> Draw:
    process = rng.choice(view.free)
    if rng.random() < 0.3:
        return Draw(process, "write", view.number)
    return Draw(process, "read", {"edge": None, "max_age": rng.choice(AGES_S)})


def _draw_at_edges(rng: Random, view: View) -> Draw:
    process, edge, chance = rng.choice(view.free), rng.choice(EDGES), rng.random()
    if chance < 0.15:
        return Draw(process, "write", view.number)
    if chance < 0.3:
        offer = {"edge": edge, "number": view.number, "contested": rng.random() < 0.3}
        return Draw(process, "offer", offer)
    return Draw(process, "read", {"edge": edge, "max_age": rng.choice(EDGE_AGES_S)})


def _request(f: str, _key: str | None, value: Any) -> Request:
    if f == "write":
        return Request("command", config.put_command(SETTING, b"%d" % value))
    if f == "read":
        return Request("query", config.get_query(SETTING))
    number = value["number"]
    puts = [Put(f"{OFFERS}{number}", b"%d" % number)]
    if value["contested"]:
        puts.append(Put(f"{CONTESTED}{number // CONTEST}", b""))
    return Request("command", config.transaction_command([], puts))


def _reply(f: str, value: Any, answer: bytes) -> Reply:
    try:
        if f == "write":
            return Reply(True, {"revision": config.decode_put(answer).revision})
        if f == "offer":
            return Reply(config.decode_transaction(answer).succeeded, value)
        item = config.decode_get(answer).item
    except AnswerInvalid as error:
        raise AnswerSenseless(str(error)) from error
    if item is None:
        return Reply(True, {"revision": 0, "value": None})
    return Reply(True, {"revision": item.mod_revision, "value": value_number(item.value)})


AGES = Workload(
    name="ages",
    summary="bounded-staleness reads from any replica",
    model="ages",
    machine=CONFIG.machine,
    draw=_draw,
    request=_request,
    reply=_reply,
    refusal=CONFIG.refusal,
    observed=lambda f, value: f == "read" and value["value"] is not None,
    learn=lambda *_: None,
    final=("read", {"edge": None, "max_age": 0.0}),
    settled=CONFIG.settled,
    keyed=False,
    asks="replicas",
    is_timed=True,
)

AT_EDGES = replace(
    AGES,
    name="edges",
    summary="reads and writes at two `paxos edge` processes",
    model="edges",
    draw=_draw_at_edges,
    asks="edges",
)
