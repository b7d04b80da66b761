"""``python -m jepsen_like explore``: its verdicts, traces and exit statuses."""

import re
import sys

import pytest

from jepsen_like.cli.program import main
from paxos.core.consensus.learner import Learner
from paxos.core.consensus.quorum import Quorums


@pytest.fixture
def explore(monkeypatch, capsys):
    def run(options):
        # The memory limit applies to the whole process, which has run other tests.
        arguments = ["jepsen_like", "explore", "--memory", "1000000", *options.split()]
        monkeypatch.setattr(sys, "argv", arguments)
        with pytest.raises(SystemExit) as exited:
            main()
        return exited.value.code, "".join(capsys.readouterr())

    return run


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        "--proposers 1 --ballots 1",
        "--proposers 1 --ballots 1 --reads",
        pytest.param("--voters 2 --quorums 1 2 --reads", marks=pytest.mark.slow),
        pytest.param("--voters 2 --quorums 1 2", marks=pytest.mark.slow),
        pytest.param("--proposers 1 --ballots 1 --crashes 1", marks=pytest.mark.slow),
        "--voters 1 --proposers 1 --ballots 1 --change-to 2 --alpha 1 --slots 2",
        pytest.param("", marks=pytest.mark.slow, id="default"),
    ],
)
def test_core_violates_no_invariant_in_any_reachable_state(explore, options):
    status, output = explore(options)
    assert status == 0, output
    assert "yes: no violation in any reachable state" in output


def test_violation_prints_the_shortest_trace(explore, monkeypatch):
    def decide_on_any_vote(learner, sender, accepted):
        return learner._values.get(accepted.slot)

    monkeypatch.setattr(Learner, "handle_accepted", decide_on_any_vote)
    status, output = explore("--proposers 1 --ballots 1")
    assert status == 1
    steps = re.findall(r"^ +\d+\. n\d (campaigns|receives \w+)", output, re.MULTILINE)
    assert sorted(steps[1:5]) == 2 * ["receives Prepare"] + 2 * ["receives Promise"]
    assert [steps[0], *steps[5:]] == ["campaigns", "receives a", "receives Accepted"]
    assert "no: violation of I8" in output
    assert "n1 marks slot 1 as decided, but no phase-2 quorum" in output


def test_exception_in_the_core_is_a_violation(explore, monkeypatch):
    monkeypatch.setattr(Learner, "open", lambda *_: 1 / 0)
    status, output = explore("--voters 1 --proposers 1")
    assert status == 1
    assert "I0 (a replica never raises): n1 raises ZeroDivisionError" in output


def test_unknown_state_type_is_reported_as_a_harness_failure(explore, monkeypatch):
    monkeypatch.setattr(Learner, "count_at", lambda self, _: setattr(self, "added", object()))
    status, output = explore("--voters 1")
    assert status == 3
    assert "cannot fingerprint an object of type builtins.object" in output


def test_disjoint_quorums_are_a_violation_if_the_core_accepts_them(explore, monkeypatch):
    monkeypatch.setattr(Quorums, "__post_init__", lambda _: None)
    status, output = explore("--quorums 1 2")
    assert status == 1
    assert "does not intersect" in output


@pytest.mark.parametrize(("options", "limit"), [("--time 0", "time"), ("--memory 1", "memory")])
def test_verdict_is_unknown_when_a_limit_is_exceeded(explore, options, limit):
    status, output = explore(options)
    assert status == 2
    assert f"unknown: no violation so far, but the {limit} limit ended the search" in output


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--quorums 1 2", "might not intersect"),
        ("--change-to 2,x --slots 3", "is not a list of IDs"),
        ("--change-to 2,3", "needs --slots 3 or more"),
        ("--ballots 0", "--ballots"),
    ],
)
def test_invalid_bounds_are_a_usage_error(explore, options, message):
    status, output = explore(options)
    assert status == 3
    assert message in output
