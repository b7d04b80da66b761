"""The simulated ACL workload, and its detection of excess permissions."""

from __future__ import annotations

import pytest

from jepsen_like.checkers.rights import ADMINISTER, Charter, Deed, Right, covers
from jepsen_like.sim.plan import draw_plan_of
from jepsen_like.sim.simulation import simulate
from paxos.core import authorizer
from paxos.core.acl import AccessControlList, Grant
from paxos.core.state_machine import Need

FIRST = (1, True, Right("anna", ADMINISTER, ""))
BOBS = Right("bob", "write", "site-1")


def test_plans_of_profile_rights_have_clients_with_rights_and_no_others() -> None:
    plans = [draw_plan_of("rights", seed) for seed in range(100)]
    assert all(plan.rights and plan.feature >= 3 and not plan.churn for plan in plans)
    assert not any(draw_plan_of("swarm", seed).rights for seed in range(20))


@pytest.mark.slow
def test_simulated_clients_do_what_the_log_allows_them_and_no_more() -> None:
    refused = 0
    for seed in range(6):
        outcome = simulate(seed, plan=draw_plan_of("rights", seed))
        assert outcome.number is None, outcome.text
        refused += outcome.marks["right was missing"]
    assert refused > 100


class Stale(AccessControlList):
    """An ACL that ignores the revocation of any permission that was used."""

    def why(self, name: str, machine: str, need: Need) -> Grant | None:
        found = super().why(name, machine, need)
        given = self.__dict__.setdefault("given", {})
        if found is not None:
            given[name, machine, need] = found
        return given.get((name, machine, need))


@pytest.mark.slow
def test_right_that_outlives_its_revocation_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(authorizer, "AccessControlList", Stale)
    outcomes = [simulate(seed, plan=draw_plan_of("rights", seed)) for seed in range(4)]
    assert 19 in [outcome.number for outcome in outcomes]


def test_right_includes_what_lies_below_its_path_by_whole_segments() -> None:
    assert covers(BOBS, Right("bob", "write", "site-1/fps"))
    assert covers(Right("bob", "write", ""), BOBS)
    assert covers(Right("bob", ADMINISTER, ""), BOBS)
    for other in (
        ("bob", "write", "site-10"),
        ("bob", "read", "site-1"),
        ("eve", "write", "site-1"),
    ):
        assert not covers(BOBS, Right(*other))


@pytest.mark.parametrize(
    ("changes", "deed", "trouble"),
    [
        ([], Deed(5, BOBS, True), ""),
        ([], Deed(5, BOBS, False), "there were no grants yet"),
        ([FIRST], Deed(1, BOBS, True), ""),
        (
            [FIRST],
            Deed(5, BOBS, True),
            "bob did write 'site-1' in slot 5, without permission",
        ),
        ([FIRST], Deed(5, BOBS, False), ""),
        ([FIRST, (3, True, BOBS)], Deed(5, BOBS, False), "was refused write 'site-1' in slot 5"),
        ([FIRST, (3, True, BOBS)], Deed(3, BOBS, False), ""),
        ([FIRST, (3, True, BOBS), (4, False, BOBS)], Deed(5, BOBS, True), "without permission"),
        ([FIRST, (3, True, BOBS), (3, False, BOBS)], Deed(5, BOBS, True), ""),
        ([FIRST, (3, True, BOBS), (3, False, BOBS)], Deed(5, BOBS, False), ""),
    ],
)
def test_deed_is_judged_by_what_stood_in_its_slot(
    changes: list[tuple[int, bool, Right]], deed: Deed, trouble: str
) -> None:
    found = Charter(changes, [], [deed]).trouble()
    assert trouble in found
    assert bool(trouble) == bool(found)


def test_change_that_nobody_knows_of_may_have_been_made_or_not() -> None:
    for verb in (True, False):
        for was_allowed in (True, False):
            stands = [FIRST, (3, not verb, BOBS)]
            assert not Charter(stands, [(verb, BOBS)], [Deed(5, BOBS, was_allowed)]).trouble()
