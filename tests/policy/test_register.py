"""Which certificates a rotation cuts off, as the register shows it."""

import pytest

from paxos.core.serving.policy import REVOKED, Policy, Rule
from paxos.operations.rotation import check_rotation, describe_secrets
from paxos.policy.register import RegisterEntry, find_newest_secret, find_outdated, read_register

A, B, C = (letter * 16 for letter in "abc")


def entry(number, name, *trusted, expires_at=100):
    return RegisterEntry(number, f"{number:x}", "client", name, expires_at, trusted)


@pytest.mark.parametrize(
    ("last", "held", "newest"),
    [
        (None, [A], A),
        (None, [A, B], None),
        ([A], [A, B], B),
        ([A], [B, A], B),
        ([B, A], [A, B], B),
        ([B, A], [B, C], C),
        ([A], [B, C], None),
    ],
)
def test_newest_secret_does_not_depend_on_the_step(last, held, newest):
    assert find_newest_secret([entry(1, "shop", *last)] if last else [], held) == newest


def test_only_valid_certificates_without_a_valid_successor_are_outdated():
    entries = [
        entry(1, "cut-off", C),
        entry(2, "expired", A, expires_at=1),
        entry(3, "revoked", A),
        entry(4, "renewed", A),
        entry(5, "forgotten", A),
        entry(6, "renewal-revoked", A),
        entry(9, "renewed", B, A),
        entry(10, "renewal-revoked", B, A),
    ]
    policy = Policy(frozenset({*(e.rule for e in entries), Rule(REVOKED, "3"), Rule(REVOKED, "a")}))
    assert read_register(policy) == entries
    assert [e.name for e in find_outdated(policy, [A, B], 50)] == ["forgotten", "renewal-revoked"]


@pytest.mark.parametrize(("second", "is_urgent"), [([A], False), ([A, B], True)])
def test_outdated_certificate_is_urgent_once_it_can_be_renewed(second, is_urgent):
    policy = {"outdated_certificates": ["client shop"]}
    statuses = [
        {"node": 1, "certificate": {"secrets": [A, B]}, "policy": policy},
        {"node": 2, "certificate": {"secrets": second}, "policy": None},
    ]
    assert [urgent for _, _, urgent in check_rotation(statuses)] == [is_urgent]
    assert (f"{A},{B} on nodes 1, 2" in describe_secrets(statuses)) == is_urgent
