"""``paxos explain`` describes what pending writes are waiting for."""

from __future__ import annotations

from typing import Any

import pytest

from paxos.cli.cluster import explain
from paxos.client.admin.explain import Explanation
from paxos.operations.status import NodeResponse
from tests.cli.cluster.node_statuses import answer, silent
from tests.cli.replicas import json_lines, paxos

CONFIGURATION = {"version": 1, "members": [], "quorums": {"phase1": 2, "phase2": 2}}
WAITING = {"slot": 812, "for_s": 4.21, "voted": [1], "silent": {"2": 4.1, "3": None}}


def explained(
    monkeypatch: pytest.MonkeyPatch, answers: list[NodeResponse], *options: str, **fields: Any
) -> Any:
    for each in answers:
        if each.document is not None:
            each.document.update(configuration=CONFIGURATION, peers=[], **fields)
    monkeypatch.setattr(explain, "run", lambda *_: answers)
    return paxos("explain", "--endpoints", "tcp://127.0.0.1:7001", *options)


def test_explain_lists_the_missing_votes_of_a_pending_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    told = explained(monkeypatch, [answer(1, 7, 7, "leader")], waiting=WAITING)
    assert told.stdout.splitlines() == [
        "slot 812, pending for 4.2 s",
        "needs 2 votes; nodes that voted: 1",
        "node 2 has not voted, and has not responded for 4.1 s",
        "node 3 has not voted, and has never responded",
    ]
    told = explained(monkeypatch, [answer(1, 7, 7, "leader")], "--json", waiting=WAITING)
    assert json_lines(told) == [{"leader": 1, "waiting": WAITING}]


def test_explain_without_pending_writes_describes_the_cluster_state(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    idle = explained(monkeypatch, [answer(1, 7, 7, "leader")])
    assert "node 1 is the leader, and all its proposals are decided" in idle.stdout
    leaderless = explained(monkeypatch, [answer(1, 7, 7), silent(2)])
    assert "there is no leader" in leaderless.stdout
    assert "node 2 is unreachable" in leaderless.stdout
    assert explained(monkeypatch, [silent(1)]).exit_code == 4


def test_explain_request_prints_its_state_and_exits_3_if_unknown(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def told(state: Any, *options: str) -> Any:
        made = Explanation("17.42", state, 812, WAITING, ("slot 812, pending for 4.2 s", "more"))
        monkeypatch.setattr(explain, "run", lambda *_: made)
        return paxos("explain", "17.42", "--endpoints", "tcp://127.0.0.1:7001", *options)

    assert told("waiting").stdout == "slot 812, pending for 4.2 s\nmore\n"
    found = told("waiting", "--json")
    expected = {"request": "17.42", "state": "waiting", "slot": 812, "waiting": WAITING}
    assert (json_lines(found), found.exit_code) == ([expected], 0)
    assert told("unknown").exit_code == 3
    wrong = paxos("explain", "17", "--endpoints", "tcp://127.0.0.1:7001")
    assert (wrong.exit_code, "is not a request name" in wrong.output) == (2, True)
