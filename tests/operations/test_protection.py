"""The ACL and the policy of a restored cluster, given those of later times."""

import pytest

from paxos.core.acl import (
    AUDIT_ENTRIES_MAX,
    AccessControlList,
    AuditEntry,
    Grant,
    without_token_hash,
)
from paxos.core.serving.policy import ALWAYS_CONFIRM, ARCHIVE, RETENTION, Policy, Rule
from paxos.operations.protection import CarryOver, Protection
from tests.operations.states import state

ANN, BOB = Grant("ann", "administer"), Grant("bob", "administer")
WIDE, NARROW = Grant("everyone", "write"), Grant("job", "write", "config", "prices")
TOKEN = Grant("job", "token", "", "0" * 64)


def acl_of(grants, actions=()):
    acl = AccessControlList()
    acl._replace_grants(grants)
    acl.did.extend(AuditEntry(9, 0, "ann", action) for action in actions)
    return acl


def restored(earlier, *later):
    acl, carry_over = acl_of(earlier), CarryOver(later)
    carry_over.tighten_acl(acl, state(7).head)
    changed = map(without_token_hash, earlier ^ set(acl.grants))
    assert all(str(each) in str(carry_over.notes) for each in changed)
    assert TOKEN.path not in str(carry_over.notes)
    return set(acl.grants)


@pytest.mark.parametrize(
    ("earlier", "latest", "expected"),
    [
        pytest.param({ANN, TOKEN}, {ANN}, {ANN}, id="revoked"),
        pytest.param({ANN}, {ANN, BOB, TOKEN, NARROW}, {ANN}, id="granted"),
        pytest.param({ANN, WIDE}, {ANN, NARROW}, {ANN, NARROW}, id="narrowed"),
        pytest.param(set(), {ANN, TOKEN}, {ANN, TOKEN}, id="turned on"),
        pytest.param({ANN}, {BOB}, {BOB}, id="last administrator replaced"),
    ],
)
def test_acl_allows_what_both_times_allowed(earlier, latest, expected):
    assert restored(earlier, Protection(Policy(), acl_of(latest), False)) == expected


@pytest.mark.parametrize(
    ("actions", "expected"),
    [([], {ANN, TOKEN}), ([f"revoke {TOKEN}"], {ANN}), (["other"] * AUDIT_ENTRIES_MAX, {ANN})],
    ids=["never had it", "revoked it", "audit log is full"],
)
def test_grant_that_a_successor_lacks_is_dropped_only_if_it_may_be_revoked(actions, expected):
    successor = Protection(Policy(), acl_of({ANN}, actions), False, began_at=3)
    assert restored({ANN, TOKEN}, successor) == expected


def test_acl_stays_on_if_a_successor_has_revoked_every_earlier_administrator():
    """The administrator of a new CA has no entry in the audit log."""
    successor = Protection(Policy(), acl_of({BOB}, [f"revoke {ANN}"]), False, began_at=3)
    assert restored({ANN}, successor) == {BOB}
    assert restored({ANN, TOKEN}, successor) == {BOB, TOKEN}


def test_revocation_that_a_successor_inherited_stays_without_the_archive_of_its_origin():
    successor = Protection(Policy(), acl_of({ANN}, [f"revoke {TOKEN}"]), False, began_at=20)
    assert restored({ANN, TOKEN}, successor) == {ANN}


def test_second_restore_does_not_repeat_a_takeover_that_the_first_has_reverted():
    taken_over, acl = Protection(Policy(), acl_of({BOB}), False), acl_of({ANN})
    CarryOver([taken_over], reverts_acl=True).tighten_acl(acl, state(7).head)
    assert restored({ANN}, taken_over, Protection(Policy(), acl, False, began_at=7)) == {ANN}


def test_policy_is_the_stricter_one_whichever_came_first():
    long, short = Rule(RETENTION, "9000000"), Rule(RETENTION, "1000000")
    strict = Policy(frozenset({long, ALWAYS_CONFIRM, Rule(ARCHIVE, "/a")}), frozenset({short}), 2)
    weak = Policy(frozenset({short}), frozenset({long, Rule(ARCHIVE, "/a")}), 2)
    for earlier, latest in ((strict, weak), (weak, strict)):
        policy = CarryOver([Protection(latest, acl_of(()), False)]).tighten_policy(earlier, 7)
        assert policy.rules >= strict.rules and not policy.rules & policy.overridden
