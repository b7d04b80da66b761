"""The leader's refusal of an oversized Submit is permanent, unlike other ``Overloaded``."""

from __future__ import annotations

from paxos.core.client.events import Connected, Disconnected, Ended, Refused, Unknown
from paxos.core.messages import Overloaded
from tests.core.client.driver import A, B, client_with_session

REASON = "a submission may have 1000 bytes, not 300000"
TOO_LARGE = Overloaded(5, 2, 0, REASON)


def test_oversized_command_is_refused_at_once():
    s = client_with_session()
    s.submit(bytes(300_000))
    s.flush()
    assert s.answer(TOO_LARGE) == [Ended(2, Refused(REASON))]


def test_oversized_submit_is_split_until_only_the_oversized_command_is_refused():
    s = client_with_session()
    s.submit(bytes(2000), b"small")
    s.flush()
    assert [each.message.commands for each in s.answer(TOO_LARGE)] == [(bytes(2000),), (b"small",)]
    assert s.answer(TOO_LARGE) == [Ended(2, Refused(REASON))]


def test_small_command_is_not_refused_for_the_size_of_a_canceled_one():
    s = client_with_session()
    large, _ = s.submit(bytes(2000), b"small")
    s.flush()
    s.client.cancel(large)
    [resent] = s.answer(TOO_LARGE)
    assert resent.message.commands == (b"small",)


def test_oversized_command_that_an_earlier_leader_may_have_accepted_is_unknown():
    s = client_with_session()
    s.submit(bytes(300_000))
    s.flush()
    s.handle(Disconnected(A))
    s.handle(Connected(B))
    [ended] = s.answer(TOO_LARGE)
    assert isinstance(ended.outcome, Unknown)


def test_other_refusal_without_a_retry_delay_is_retried():
    s = client_with_session()
    s.submit(bytes(300_000))
    [transmit] = s.flush()
    assert s.answer(Overloaded(5, 2, 0, "this edge is starting")) == []
    assert s.wake() == [transmit]
