"""The conditions under which ``paxos status --check`` fails."""

from __future__ import annotations

from typing import Any

import pytest

from paxos.cli.cluster import status
from paxos.cli.connect import translate_request_errors
from paxos.cli.exits import CommandError
from paxos.errors import NoReplicaReachable
from paxos.operations.diagnostics import diagnose
from paxos.operations.status import NodeResponse, cluster_document
from tests.cli.cluster.node_statuses import answer, silent
from tests.cli.replicas import paxos

MEMBERS = [
    {"node": 1, "part": "voter"},
    {"node": 2, "part": "witness"},
    {"node": 3, "part": "learner"},
]


def check(monkeypatch: pytest.MonkeyPatch, answers: list[NodeResponse], *options: str) -> Any:
    leader = max((each.document["leader"] for each in answers if each.document), default=0)
    for each in answers:
        if each.document is not None:
            each.document["leader"] = leader
            each.document["configuration"] = {"version": 1, "members": MEMBERS}
            each.document.setdefault("peers", [])

    results = {status.fetch_statuses: answers, status.read_held_sites: {}}
    monkeypatch.setattr(status, "run", lambda function, *_: results[function])
    return paxos("status", "--endpoints", "tcp://127.0.0.1:7001", *options)


def test_check_of_a_healthy_cluster_exits_0(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = [answer(1, 7, 7, "leader"), answer(2, 7, 7), silent(3)]  # 3 has no vote
    assert check(monkeypatch, answers, "--check").exit_code == 0


def test_check_lists_every_problem_and_exits_1(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    answers = [answer(1, 7, 7), silent(2), silent(3)]
    answers[0].document["disk_full"] = True
    checked = check(monkeypatch, answers, "--check")
    assert checked.exit_code == 1
    last = checked.stderr.splitlines()[-1]
    for wrong in ("there is no leader", "witness 2 is unreachable", "node 1: its disk is full"):
        assert wrong in last
    assert "3" not in last.partition("attention")[2].replace("127.0.0.1:7003", "")
    assert check(monkeypatch, answers).exit_code == 0


def test_check_reports_a_failing_timer_once_and_exits_1(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    answers = [answer(1, 7, 7, "leader"), answer(2, 7, 7), answer(3, 7, 7)]
    for each in answers:
        each.document["timer_errors"] = {"bank": "pass_time() raised KeyError"}
    checked = check(monkeypatch, answers, "--check")
    assert checked.exit_code == 1
    assert checked.stderr.splitlines()[-1].count("bank fails: pass_time() raised KeyError") == 1


def test_status_names_only_the_enqueued_tasks_that_have_waited_long() -> None:
    answers = [answer(1, 7, 7, "leader"), answer(2, 7, 7), answer(3, 7, 7)]
    for each in answers:
        kinds = {"mail": {"tasks": 3, "oldest_s": 45.0}, "ship": {"tasks": 9, "oldest_s": 0.1}}
        each.document["enqueued"] = {"shop": kinds}
    (found,) = (d for d in diagnose(cluster_document(None, answers), answers) if "shop" in d.text)
    assert "3 of kind mail" in found.text
    assert "ship" not in found.text
    assert "paxos worker" in found.remedy


@pytest.mark.parametrize(
    ("supported", "is_reported"), [((11, 11), True), ((11, 10), False), ((11, None), False)]
)
def test_status_names_a_pending_upgrade_once_all_nodes_support_it(supported, is_reported):
    answers = [answer(1, 7, 7, "leader"), answer(2, 7, 7)]
    for each, level in zip(answers, supported, strict=True):
        each.document["configuration"] = {"version": 1, "members": MEMBERS[:2], "feature": 10}
        each.document.update(peers=[], feature_known=level)
    if None in supported:
        answers[1] = silent(2)
    found = [d for d in diagnose(cluster_document(None, answers), answers) if "upgrade" in d.text]
    # With a remedy, `paxos doctor` would fail while the user keeps the option to downgrade.
    assert [(d.remedy, d.is_urgent) for d in found] == [("", False)] * is_reported


@pytest.mark.parametrize(
    ("reason", "advice"),
    [("invalid token: it was revoked", "token or certificate"), ("refused", "Are they running")],
)
def test_timeout_gets_the_advice_that_fits_the_connection_error(monkeypatch, reason, advice):
    assert advice in check(monkeypatch, [NodeResponse("tls://a:1", 1, None, reason)]).stderr
    with pytest.raises(CommandError) as raised, translate_request_errors():
        raise NoReplicaReachable(f"timed out (tls://a:1: {reason})")
    assert advice in raised.value.hint
