"""Merging the responses of several replicas into one status document."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest
from click.testing import CliRunner

from paxos.cli import main
from paxos.cli.cluster import status
from paxos.operations.diagnostics import check_divergence, check_node
from paxos.operations.status import NodeResponse, cluster_document
from tests.cli.cluster.node_statuses import URL, answer, silent

DIFFERENCE = {"slot": 5, "request": "17.42", "command": "'draw'", "here": "'4'", "there": "'6'"}
UNNAMED = {"request": None, "command": None}


def test_status_has_the_documented_fields() -> None:
    document = cluster_document("c" * 32, [answer(1, 7, 7, "leader"), answer(2, 7, 5)])
    assert document["cluster_id"] == "c" * 32
    assert document["nodes"][0] == {
        "sessions": None,
        "node": 1,
        "url": "tcp://127.0.0.1:7001",
        "reachable": True,
        "role": "leader",
        "ballot": "4.1",
        "decided_through": 7,
        "applied_through": 7,
        "lag": 0,
        "digest": "abcd",
        "connections": 2,
        "disk_bytes": 1024,
        "disk_full": False,
        "part": "voter",
        "version": None,
        "snapshot": {"through": 5, "size": 100, "digest": "abcd"},
        "compacted_through": 4,
        "fetching": None,
        "unknown": [],
        "damage": [],
        "differs": {},
        "differences": None,
        "confirmation": None,
        "certificate": None,
        "waiting": None,
        "syncs": 40,
        "sync_s": 0.5,
        "sync_in_flight_s": None,
        "cpu_s": 1.5,
        "quotas": None,
        "idempotency_keys": None,
        "feeds": None,
        "machines": None,
        "level_raise": None,
        "timer_errors": None,
        "enqueued": None,
        "without_worker": None,
        "formation": None,
        "archive": None,
        "policy": None,
        "code": None,
        "is_edge": None,
        "edge": None,
    }


def test_status_reports_the_latest_configuration_of_any_replica() -> None:
    one, two = answer(1, 7, 7), answer(2, 7, 7)
    assert one.document is not None
    assert two.document is not None
    one.document["configuration"] = {"version": 3}
    two.document["configuration"] = {"version": 12}
    assert cluster_document(None, [one, two, silent(3)])["configuration"] == {"version": 12}
    assert cluster_document(None, [silent(3)])["configuration"] is None


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"disk_full": True}, "its disk is full, so it accepts no writes"),
        (
            {"damage": ["a", "b"], "unknown": [[3, 5]]},
            "corruption in 2 places, repair in progress; affected slots: 3 to 5",
        ),
        ({"damage": ["a"]}, "corruption in 1 place, repair in progress"),
        ({"snapshot_trouble": "no room"}, "it could not take a snapshot: no room"),
        (
            {"fetching": {"through": 9, "size": 200, "offset": 50, "from": 2}},
            "downloading a snapshot from node 2: 25 %",
        ),
        ({"change": "v3 at slot 9"}, "a membership change is in progress: v3 at slot 9"),
        (
            {"removed": True},
            "it was removed from the cluster: it will exit once the cluster no longer needs it",
        ),
        (
            {"removed": True, "may_be_deleted": True},
            "it was removed from the cluster: its directory may be deleted",
        ),
    ],
)
def test_each_replica_problem_has_a_diagnostic_message(fields: dict[str, Any], text: str) -> None:
    sound = answer(2, 7, 7).document
    assert sound is not None
    assert list(check_node(sound)) == []
    assert [finding.text for finding in check_node(sound | fields)] == [text]


def test_fields_missing_from_an_older_release_are_null() -> None:
    old = answer(1, 7, 7)
    assert old.document is not None
    for name in ("part", "snapshot", "compacted_through", "unknown", "damage"):
        del old.document[name]
    assert list(check_node(old.document)) == []
    row = cluster_document(None, [old])["nodes"][0]
    assert (row["part"], row["snapshot"], row["damage"]) == (None, None, None)


def test_replication_lag_is_measured_from_the_highest_decided_slot() -> None:
    document = cluster_document(None, [answer(1, 9, 9), answer(2, 4, 3), answer(3, 9, 8)])
    assert [node["lag"] for node in document["nodes"]] == [0, 6, 1]


def fake_cluster(monkeypatch: pytest.MonkeyPatch, answers: list[NodeResponse]) -> None:
    results = {status.fetch_statuses: answers, status.read_held_sites: {}}
    monkeypatch.setattr(status, "run", lambda function, *_: results[function])


def test_witness_lag_is_based_on_its_decided_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    witness = answer(3, 8, 0)
    assert witness.document is not None
    witness.document["part"] = "witness"
    answers = [answer(1, 9, 9, "leader"), witness]
    assert [node["lag"] for node in cluster_document(None, answers)["nodes"]] == [0, 1]
    fake_cluster(monkeypatch, answers)
    shown = CliRunner().invoke(main, ["status", "--endpoints", "tcp://127.0.0.1:7001"])
    assert shown.stdout.splitlines()[2].split()[2:8] == ["witness", "4.1", "8", "-", "1", "-"]


def test_unreachable_replica_row_has_the_same_fields() -> None:
    document = cluster_document("c" * 32, [answer(1, 1, 1), silent(2)])
    there, gone = document["nodes"]
    assert set(there) == set(gone)
    assert gone["reachable"] is False
    assert gone["node"] == 2
    assert gone["role"] is None


def test_cluster_id_comes_from_the_replicas_without_a_cluster_file() -> None:
    assert cluster_document(None, [silent(None), answer(2, 1, 1)])["cluster_id"] == "c" * 32
    assert cluster_document(None, [silent(None)])["cluster_id"] is None


def test_status_flags_a_replica_with_a_full_disk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    full = answer(2, 7, 7)
    assert full.document is not None
    full.document["disk_full"] = True
    fake_cluster(monkeypatch, [answer(1, 7, 7, "leader"), full])
    shown = CliRunner().invoke(main, ["status", "--endpoints", "tcp://127.0.0.1:7001"])
    assert shown.exit_code == 0
    lines = shown.stdout.splitlines()
    assert lines[2].endswith("1.0 KiB FULL")
    assert not lines[1].endswith("FULL")
    assert "node 2: its disk is full, so it accepts no writes" in shown.stderr
    told = CliRunner().invoke(main, ["status", "--endpoints", "tcp://127.0.0.1:7001", "--json"])
    assert [row["disk_full"] for row in json.loads(told.stdout)["nodes"]] == [False, True]


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"digest": "ffff"}, "nodes 1, 2 have different states at slot 7"),
        ({"digest": "ffff", "applied_through": 6}, ""),  # digests may differ across slots
        ({"digest": "", "part": "witness"}, ""),
        (
            {"differs": {"1": 5, "3": 4}},
            "nodes 1 and 2 returned different results for the same commands (as did nodes 2 and 3)",
        ),
        (
            {"differs": {"1": 5}, "differences": {"1": DIFFERENCE}},
            "request 17.42 gave '4' on node 2 and '6' on node 1; the command was 'draw'",
        ),
        (
            {"differs": {"1": 5}, "differences": {"1": DIFFERENCE | UNNAMED}},
            "slot 5: a command, timer or migration gave '4' on node 2 and '6' on node 1",
        ),
    ],
)
def test_status_reports_divergence_and_exits_7(monkeypatch, fields, said) -> None:
    first, second = answer(1, 7, 7, "leader"), answer(2, 7, 7)
    assert second.document is not None
    second.document.update(fields)
    fake_cluster(monkeypatch, [first, second])
    for options in ([], ["--json"]):
        shown = CliRunner().invoke(main, ["status", "--endpoints", URL.format(1), *options])
        assert shown.exit_code == (7 if said else 0), shown.output
        assert said in shown.stderr
        assert shown.stderr.startswith("paxos: STATES DIFFER") is bool(said)
        assert "tcp://127.0.0.1:7002" in shown.stdout


@pytest.mark.parametrize(
    ("differs", "advice"),
    [
        ({1: [2, 3], 2: [1], 3: [1]}, "Keep node 2, which agrees with a majority.*replace node 1 "),
        ({1: [3], 2: [3], 3: [1, 2]}, "Keep node 1, which agrees with a majority.*replace node 3 "),
        ({1: [2, 3], 2: [1, 3], 3: [1, 2]}, "Keep node 1, the leader.*paxos backup --node 1 "),
        ({1: [2], 2: [1], 3: []}, "No majority agrees. Keep node 1, the leader"),
    ],
)
def test_status_says_which_diverged_replica_to_keep(differs, advice) -> None:
    responses = [answer(1, 7, 7, "leader"), answer(2, 7, 7), answer(3, 7, 7)]
    for response in responses:
        response.document["differs"] = dict.fromkeys(map(str, differs[response.node]), 5)
    assert re.search(advice, check_divergence(cluster_document(None, responses)).remedy)
