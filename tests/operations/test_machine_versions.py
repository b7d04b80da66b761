"""What ``paxos status`` says about state machine versions."""

from __future__ import annotations

from paxos.operations.diagnostics import _check_versions
from paxos.operations.machine_versions import machine_versions
from paxos.runtime.reporting.redaction import REDACTED, redacted_status


def node(number, newest, version=1, **more):
    status = {"version": version, "oldest": 1, "newest": newest}
    status |= {"disabled": [], "migration_error": ""} | more
    machines = {"shop": status} if newest else None
    return {
        "node": number,
        "reachable": True,
        "part": "voter",
        "applied_through": 9,
        "machines": machines,
    }


def document(*nodes, feature=6):
    members = [{"node": number, "part": "voter"} for number in (1, 2, 3)]
    members.append({"node": 4, "part": "witness"})
    return {"nodes": nodes, "configuration": {"feature": feature, "members": members}}


def test_status_shows_supported_versions_per_node_and_pending_changes():
    found = document(node(1, 2, disabled=["Add.note"]), node(2, 2), node(3, 0))
    (line,) = map(str, machine_versions(found))
    assert line == (
        "state machine shop: version 1 in force;"
        " the code supports 1-2 on nodes 1, 2 and 1 on node 3"
    )
    (waiting,) = _check_versions(found)
    assert waiting.text == "state machine shop: not in force yet: version 2, Add.note"
    assert (waiting.remedy, waiting.is_urgent) == ("deploy the same code on every member", False)


def test_unreachable_member_is_reported_as_blocking_the_new_version():
    (waiting,) = _check_versions(document(node(1, 2), node(2, 2)))
    assert waiting.remedy.endswith("start or remove node 3")


def test_failing_migration_is_reported_as_an_urgent_problem():
    nodes = node(1, 2), node(2, 2, migration_error="KeyError"), node(3, 2)
    (failure,) = _check_versions(document(*nodes))
    assert "stays at version 1" in failure.text
    assert "KeyError" in failure.text
    assert failure.is_urgent


def test_version_on_hold_shows_migration_dry_runs_and_the_release_command():
    found = document(node(1, 2, rehearsed=2), node(2, 2, rehearsed=2), node(3, 2), feature=8)
    found["configuration"]["holds_versions"] = True
    assert str(next(machine_versions(found))).endswith("; rehearsed on nodes 1, 2")
    (held,) = _check_versions(found)
    assert "version 2 is on hold" in held.text
    assert "paxos upgrade --release" in held.remedy


def test_migration_error_is_redacted():
    status = redacted_status(node(1, 2, migration_error="KeyError('secret')"))
    assert status["machines"]["shop"]["migration_error"] == REDACTED


def test_finished_rollout_and_new_cluster_produce_no_warnings():
    for version, state in ((2, "version 2 in force"), (None, "not used yet")):
        found = document(*(node(number, 2, version) for number in (1, 2, 3)))
        assert not list(_check_versions(found))
        assert state in str(next(machine_versions(found)))
