"""Reads that say how old they are: at any replica (``ages``), or at sites of their own (``edges``).

The history has no keys. ``write`` gives one setting a number that it never had, in the cluster, and
is told the revision. ``read`` asks for it with a ``max_age``, and is told value, revision and age.
``offer`` writes at an edge: a key of its own, and now and then one with it that other edges want
too, so that some come too late. Judged by ``checkers.ages``.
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
"""Shorter and longer than faults last."""

EDGE_AGES_S = (None, 3600.0)
"""Without an age an edge always answers; with a long one it says how old its copy is."""

CONTEST = 200
"""For so many operations the edges want the same key."""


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
    summary="reads of a bounded age, at any replica",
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
    summary="reads and writes at two processes of `paxos edge`",
    model="edges",
    draw=_draw_at_edges,
    asks="edges",
)
