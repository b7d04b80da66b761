"""The simulated ACL workload, and its detection of excess permissions."""

from __future__ import annotations

from itertools import chain, islice

import pytest

from jepsen_like.checkers.acl import ADMINISTER, AccessAttempt, AclChecker, Permission, covers
from jepsen_like.sim.runs.plan import generate_profile_plan
from paxos.core.acl import AccessControlList, Grant
from paxos.core.serving import executor
from paxos.core.state_machine import RequiredPermission
from tests.jepsen_like.sim.seeds import profile_runs, require_no_violation, run_until_reached

FIRST = (1, True, Permission("anna", ADMINISTER, ""))
BOBS = Permission("bob", "write", "site-1")


def test_acl_profile_enables_the_acl_workload_without_churn() -> None:
    plans = [generate_profile_plan("rights", seed) for seed in range(100)]
    assert all(plan.rights and plan.feature >= 3 and not plan.churn for plan in plans)
    assert not any(generate_profile_plan("swarm", seed).rights for seed in range(20))


@pytest.mark.slow
@pytest.mark.gate
def test_simulated_clients_get_exactly_their_granted_permissions() -> None:
    runs = require_no_violation(profile_runs("rights", 0, 60))
    first = list(islice(runs, 6))  # always run, because the mutant R1 relies on them
    run_until_reached(chain(first, runs), ["right was missing"], hits=101)


class Stale(AccessControlList):
    """An ACL that ignores the revocation of any permission that was used."""

    def why(self, name: str, machine: str, need: RequiredPermission) -> Grant | None:
        found = super().why(name, machine, need)
        given = self.__dict__.setdefault("given", {})
        if found is not None:
            given[name, machine, need] = found
        return given.get((name, machine, need))


@pytest.mark.slow
def test_checker_detects_permission_that_outlives_its_revocation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(executor, "AccessControlList", Stale)
    assert any(outcome.number == 19 for outcome in profile_runs("rights", 0, 60))


def test_permission_covers_descendant_paths_by_whole_segments() -> None:
    assert covers(BOBS, Permission("bob", "write", "site-1/fps"))
    assert covers(Permission("bob", "write", ""), BOBS)
    assert covers(Permission("bob", ADMINISTER, ""), BOBS)
    for other in (
        ("bob", "write", "site-10"),
        ("bob", "read", "site-1"),
        ("eve", "write", "site-1"),
    ):
        assert not covers(BOBS, Permission(*other))


@pytest.mark.parametrize(
    ("changes", "deed", "trouble"),
    [
        ([], AccessAttempt(5, BOBS, True), ""),
        ([], AccessAttempt(5, BOBS, False), "there were no grants yet"),
        ([FIRST], AccessAttempt(1, BOBS, True), ""),
        (
            [FIRST],
            AccessAttempt(5, BOBS, True),
            "bob did write 'site-1' in slot 5, without permission",
        ),
        ([FIRST], AccessAttempt(5, BOBS, False), ""),
        (
            [FIRST, (3, True, BOBS)],
            AccessAttempt(5, BOBS, False),
            "was refused write 'site-1' in slot 5",
        ),
        ([FIRST, (3, True, BOBS)], AccessAttempt(3, BOBS, False), ""),
        (
            [FIRST, (3, True, BOBS), (4, False, BOBS)],
            AccessAttempt(5, BOBS, True),
            "without permission",
        ),
        ([FIRST, (3, True, BOBS), (3, False, BOBS)], AccessAttempt(5, BOBS, True), ""),
        ([FIRST, (3, True, BOBS), (3, False, BOBS)], AccessAttempt(5, BOBS, False), ""),
    ],
)
def test_operation_is_checked_against_the_acl_at_its_slot(
    changes: list[tuple[int, bool, Permission]], deed: AccessAttempt, trouble: str
) -> None:
    found = AclChecker(changes, [], [deed]).find_violation()
    assert trouble in found
    assert bool(trouble) == bool(found)


def test_checker_accepts_allow_or_deny_after_an_acl_change_with_unknown_outcome() -> None:
    for verb in (True, False):
        for was_allowed in (True, False):
            stands = [FIRST, (3, not verb, BOBS)]
            assert not AclChecker(
                stands, [(verb, BOBS)], [AccessAttempt(5, BOBS, was_allowed)]
            ).find_violation()
