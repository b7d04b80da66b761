"""User-defined invariants, and how commands are displayed in a failure report."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable

import pytest
from hypothesis import strategies as st

from jepsen_like.harness import PropertyViolated, cluster_test, failure_text, properties
from jepsen_like.harness.clustertest import ClusterTest
from jepsen_like.harness.options import Budget, Options
from jepsen_like.harness.properties import RequestText, diff_snapshots, use_formatters
from paxos.core.state_machine import Stamp
from paxos.testing.display import format_bytes
from tests.jepsen_like.harness import planted


class Bank:
    """A transfer to oneself makes money."""

    def __init__(self) -> None:
        self.balances = {"ann": 10, "bob": 10}

    def apply(self, command: bytes, at: Stamp) -> bytes:
        payer, payee = json.loads(command)["from"], json.loads(command)["to"]
        left, more = self.balances[payer] - 1, self.balances[payee] + 1
        self.balances[payer] = left
        self.balances[payee] = more
        return b"paid"

    def query(self, query: bytes) -> bytes:
        return b"%d" % self.balances[query.decode()]

    def snapshot(self) -> Iterable[bytes]:
        return [json.dumps(self.balances, sort_keys=True).encode()]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.balances = json.loads(b"".join(chunks))


def no_money_is_made(bank: Bank) -> None:
    assert sum(bank.balances.values()) == 20, "money was made"


def transfer(payer: str, payee: str) -> bytes:
    return json.dumps({"from": payer, "to": payee, "for": "a reason of some length"}).encode()


NAMES = st.sampled_from(["ann", "bob"])
TRANSFERS = st.builds(transfer, NAMES, NAMES)
QUERIES = st.just(b"ann")


def failure_of(**arguments: object) -> PropertyViolated:
    test = ClusterTest(Bank, TRANSFERS, QUERIES, elsewhere=False, **arguments)
    test.options = Options(seed=1, budget=Budget(examples=500))
    with pytest.raises(PropertyViolated) as found:
        test.run()
    return found.value


@pytest.mark.slow
@pytest.mark.parametrize(
    ("invariant", "name", "said"),
    [
        (no_money_is_made, "no_money_is_made", "raises AssertionError: money was made"),
        (lambda bank: sum(bank.balances.values()) == 20, "the invariant", "returns False"),
        (lambda bank: bank.balances["cy"], "the invariant", "raises KeyError: 'cy'"),
    ],
)
def test_invariant_violation_is_found_and_shrunk_to_one_step(
    invariant: Callable[[Bank], object], name: str, said: str
) -> None:
    found = failure_of(invariant=invariant)
    assert found.run.promise == f"{name} holds after every command"
    assert f"{name} {said}" in found.run.text
    assert len(failure_text.format_steps(found.run).splitlines()) == 1


@pytest.mark.slow
@pytest.mark.usefixtures("no_shrinking")
def test_invariant_that_mutates_the_state_is_reported() -> None:
    found = failure_of(invariant=lambda bank: bank.balances.setdefault("cy", 1))
    assert found.run.promise == properties.INVARIANT_IS_READ_ONLY


@pytest.mark.slow
def test_report_shows_full_commands_or_their_custom_descriptions() -> None:
    plain = failure_of(invariant=no_money_is_made)
    assert str(transfer("ann", "ann")) in " ".join(str(plain).split())
    words = failure_of(
        invariant=no_money_is_made,
        describe=lambda data: "{from} pays {to}".format(**json.loads(data)),
    )
    assert 'c1 submits "ann pays ann"' in str(words)


@pytest.mark.slow
@pytest.mark.gate
def test_counter_with_a_valid_invariant_passes() -> None:
    cluster_test(
        planted.Counter,
        commands=st.sampled_from([b"add", b"fail"]),
        queries=st.just(b"total"),
        invariant=lambda counter: counter.total >= 0,
        examples=20,
    )()


def test_command_is_shown_as_bytes_if_describe_fails() -> None:
    with use_formatters(json.loads):
        assert str(RequestText(b"\xff")) == r"b'\xff' (not described: UnicodeDecodeError)"
        assert str(RequestText(b'"a\\nb"')) == r"'a\nb'"  # control characters are escaped
    assert str(RequestText(b"1")) == "b'1'"


def test_only_very_long_bytes_are_truncated_in_a_report() -> None:
    assert format_bytes(b"x" * 4000) == repr(b"x" * 4000)
    assert format_bytes(b"x" * 5000) == f"b'{'x' * 4096}'... (5000 bytes)"


def test_long_states_are_shown_around_their_first_difference() -> None:
    one, other = (b"x" * 1000 + end + b"y" * 1000 for end in (b"one", b"other"))
    first, second = map(str, diff_snapshots(one, other))
    assert "xone" in first
    assert "xother" in second
    assert first.endswith("(from byte 981 of 2003)")
