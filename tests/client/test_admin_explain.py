"""Deriving a request's state from the reports of all replicas."""

from __future__ import annotations

from typing import Any

import pytest

from paxos.client.admin.explain import explain_request

WAITING = {"slot": 812, "for_s": 4.21, "voted": [1], "silent": {"2": 4.1, "3": None}}
SILENT = "tcp://b: no answer within 2 s"


def node_report(
    node: int, stage: str = "unknown", slot: int | None = None, *, leads: bool = False, **more: Any
) -> dict[str, Any]:
    found = {"stage": stage, "slot": slot, "failed": None, "waiting": None} | more
    role = "leader" if leads else "follower"
    quorums = {"quorums": {"phase1": 2, "phase2": 2}}
    return {"node": node, "role": role, "configuration": quorums, "request": found}


@pytest.mark.parametrize(
    ("told", "state", "slot", "text"),
    [
        (
            [node_report(1, leads=True), node_report(2, "applied", 9, failed=False)],
            "done",
            9,
            "done in slot 9",
        ),
        ([node_report(1, "applied", 9, failed=True)], "failed", 9, "rejected by the state machine"),
        ([node_report(1, "applied", 9)], "done", 9, "its result is no longer stored"),
        (
            [node_report(1, "proposed", 812, leads=True, waiting=WAITING), SILENT],
            "waiting",
            812,
            "node 2 has not voted, and has not responded for 4.1 s",
        ),
        (
            [node_report(1, "queued", leads=True, waiting=WAITING)],
            "waiting",
            None,
            "no slot yet: the leader, node 1,",
        ),
        (
            [node_report(1, "queued", leads=True)],
            "waiting",
            None,
            "queued on node 1 for the next slot",
        ),
        (
            [node_report(1, "proposed", 812), node_report(3, "proposed", 812), SILENT],
            "waiting",
            812,
            "proposed in slot 812 on nodes 1, 3, but not known to be decided\nthere is no leader",
        ),
        (
            [node_report(1, "ended", leads=True)],
            "unknown",
            None,
            "the client completed or cancelled",
        ),
        ([node_report(1, "expired", leads=True)], "unknown", None, "the session has expired"),
        ([node_report(1, leads=True)], "unknown", None, "no replica has received the request"),
        (
            [node_report(1, leads=True), SILENT],
            "unknown",
            None,
            "no reachable replica has the request\ntcp://b is unreachable: no answer within 2 s",
        ),
        (
            [node_report(1, leads=True) | {"request": None}],
            "unknown",
            None,
            "node 1 cannot look up requests: the release there is too old",
        ),
    ],
)
def test_explanation_uses_the_most_informative_replica_report(
    told: list[Any], state: str, slot: int | None, text: str
) -> None:
    answers = {f"tcp://{'abc'[number]}": each for number, each in enumerate(told)}
    explained = explain_request("17.42", answers)
    assert (explained.request, explained.state, explained.slot) == ("17.42", state, slot)
    assert text in str(explained)
