"""What follows of one request from all that the replicas say of it."""

from __future__ import annotations

from typing import Any

import pytest

from paxos.client.admin.explain import explanation_of

WAITING = {"slot": 812, "for_s": 4.21, "voted": [1], "silent": {"2": 4.1, "3": None}}
SILENT = "tcp://b: no answer within 2 s"


def said(
    node: int, stage: str = "unknown", slot: int | None = None, *, leads: bool = False, **more: Any
) -> dict[str, Any]:
    found = {"stage": stage, "slot": slot, "failed": None, "waiting": None} | more
    role = "leader" if leads else "follower"
    quorums = {"quorums": {"phase1": 2, "phase2": 2}}
    return {"node": node, "role": role, "configuration": quorums, "request": found}


@pytest.mark.parametrize(
    ("told", "state", "slot", "text"),
    [
        ([said(1, leads=True), said(2, "applied", 9, failed=False)], "done", 9, "done in slot 9"),
        ([said(1, "applied", 9, failed=True)], "failed", 9, "the state machine refused it"),
        ([said(1, "applied", 9)], "done", 9, "what the state machine answered is kept no longer"),
        (
            [said(1, "proposed", 812, leads=True, waiting=WAITING), SILENT],
            "waiting",
            812,
            "node 2 has not voted, and not answered for 4.1 s",
        ),
        (
            [said(1, "queued", leads=True, waiting=WAITING)],
            "waiting",
            None,
            "it has no slot yet: node 1 leads",
        ),
        ([said(1, "queued", leads=True)], "waiting", None, "node 1 will give it the next one"),
        (
            [said(1, "proposed", 812), said(3, "proposed", 812), SILENT],
            "waiting",
            812,
            "slot 812 on nodes 1, 3, and nobody knows yet whether that is decided\n"
            "no replica leads",
        ),
        ([said(1, "ended", leads=True)], "unknown", None, "its client has ended it"),
        ([said(1, "expired", leads=True)], "unknown", None, "its session has expired"),
        ([said(1, leads=True)], "unknown", None, "no replica has it: it has not arrived"),
        (
            [said(1, leads=True), SILENT],
            "unknown",
            None,
            "no replica has it of those that answer\ntcp://b does not answer: no answer within 2 s",
        ),
        (
            [said(1, leads=True) | {"request": None}],
            "unknown",
            None,
            "node 1 cannot say: an earlier release runs there",
        ),
    ],
)
def test_request_is_explained_by_whoever_knows_best(
    told: list[Any], state: str, slot: int | None, text: str
) -> None:
    answers = {f"tcp://{'abc'[number]}": each for number, each in enumerate(told)}
    explained = explanation_of("17.42", answers)
    assert (explained.request, explained.state, explained.slot) == ("17.42", state, slot)
    assert text in str(explained)
