"""The task log by example: node registration, expiry, leaving and draining, and task placement."""

from __future__ import annotations

import pytest

from paxos.core.state_machine import CommandFailed
from statemachines.task_log.format import (
    EXPIRED,
    LIVE,
    MICRO,
    TaskLogLimits,
)
from statemachines.task_log.requests import task_spec
from statemachines.task_log.responses import (
    RegistrationInvalid,
    TokenInvalid,
)
from tests.statemachines.task_log.driver import LEASE, Driver, node_spec

HOUR = 3600 * MICRO


# --- nodes ----------------------------------------------------------------------------------------


def test_expired_node_loses_its_claimed_and_queued_tasks_to_other_nodes() -> None:
    log = Driver()
    first = log.node("n1", lease=LEASE)
    log.submit(task_spec("a", "k"), task_spec("b", "k"))
    (claim,) = log.claim("n1", first, lease=HOUR)
    second = log.node("n2", lease=HOUR)
    log.wait(LEASE)
    assert log.nodes()["n1"].state == EXPIRED
    assert (log.get("a").node, log.get("a").attempt) == ("n2", 1)
    assert (log.get("b").node, log.get("b").attempt) == ("n2", 0)
    assert log.claimed("n2", second) == ["a", "b"]
    with pytest.raises(TokenInvalid):
        log.complete("a", claim.token)
    with pytest.raises(RegistrationInvalid, match="its lease has lapsed"):
        log.report("n1", first)


def test_node_report_renews_its_lease_and_records_its_load() -> None:
    log = Driver()
    registration = log.node("n1", lease=LEASE)
    log.time += LEASE - 1
    assert log.report("n1", registration, 500_000).until == log.time + LEASE
    log.wait(LEASE - 1)
    row = log.nodes()["n1"]
    assert (row.state, row.load) == (LIVE, 500_000)


def test_reregistered_node_loses_its_claims() -> None:
    log = Driver()
    old = log.node("n1")
    log.task("a")
    token = log.token("n1", old)
    new = log.node("n1")
    assert new > token > old
    with pytest.raises(TokenInvalid, match="node n1 was lost"):
        log.complete("a", token)
    assert log.claimed("n1", new) == ["a"]


def test_registration_update_preserves_the_nodes_claims() -> None:
    log = Driver()
    registration = log.node("n1", price=1)
    log.task("a")
    token = log.token("n1", registration)
    assert log.update(node_spec("n1", price=7), registration) == registration
    assert log.nodes()["n1"].spec.price == 7
    log.complete("a", token)
    with pytest.raises(CommandFailed, match="node n1 must register anew"):
        log.update(node_spec("n1", labels={"gpu": "yes"}), registration)


def test_deregistered_node_releases_its_tasks_immediately() -> None:
    log = Driver()
    registration = log.node("n1")
    log.task("a")
    log.token("n1", registration)
    log.leave("n1", registration)
    assert (log.state("a"), log.get("a").node) == ("ready", "")


def test_drained_node_finishes_claimed_tasks_and_gets_no_new_ones() -> None:
    log = Driver()
    registration = log.node("n1")
    log.submit(task_spec("a", "k"), task_spec("b", "k"))
    (claim,) = log.claim("n1", registration)
    log.drain("n1")
    assert (log.get("a").node, log.get("b").node) == ("n1", "")
    log.task("c")
    assert log.get("c").node == ""
    assert log.claim("n1", registration, 9) == ()
    assert log.report("n1", registration).drained
    log.complete("a", claim.token)
    again = log.node("n1")
    assert log.claim("n1", again, 9) == ()
    log.drain("n1", drained=False)
    assert log.claimed("n1", again) == ["b", "c"]


def test_drain_of_an_unknown_node_is_refused() -> None:
    with pytest.raises(CommandFailed, match="unknown node: n1"):
        Driver().drain("n1")


def test_registration_at_the_node_limit_evicts_an_expired_node() -> None:
    log = Driver(TaskLogLimits(nodes_max=2))
    log.node("n1", lease=LEASE)
    log.node("n2", lease=HOUR)
    with pytest.raises(CommandFailed, match="too many nodes: the limit is 2"):
        log.node("n3")
    log.time += LEASE
    log.node("n3")
    assert sorted(log.nodes()) == ["n2", "n3"]


def test_expired_node_is_fenced_immediately_and_its_tasks_are_freed_in_steps() -> None:
    log = Driver(TaskLogLimits(steps_max=8))
    first = log.node("n1", lease=LEASE, capacity=100 * MICRO)
    for number in range(40):
        log.task(f"t{number:02}")
    claims = log.claim("n1", first, 40, lease=HOUR)
    log.time += LEASE
    log.task("last")
    for claim in claims:
        with pytest.raises(TokenInvalid):
            log.complete(claim.task.id, claim.token)
    assert log.nodes()["n1"].claimed > 0
    log.wait(0)
    assert log.nodes()["n1"].claimed == 0
    assert len(log.ids(state="ready")) == 41


def test_explain_lists_candidates_with_costs_and_ineligible_nodes() -> None:
    log = Driver()
    log.node("n1", price=MICRO)
    log.node("n2", price=2 * MICRO)
    log.node("n3", labels={"x": "y"}, capacity=1)
    log.node("n4")
    log.drain("n4")
    log.task("a", policy="cost")
    found = log.explain("a")
    assert found.chosen == found.task.node == "n1"
    assert [each.node for each in found.candidates] == ["n1", "n2"]
    assert [each.cost for each in found.candidates] == [MICRO, 2 * MICRO]
    assert [name for name, _ in found.refused] == ["n3", "n4"]
    assert found.task.why == (log.time, 0, 0, MICRO, MICRO, 0, MICRO)
