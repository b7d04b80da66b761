"""Neither a slow response nor the client's own stall counts as a dead replica."""

from __future__ import annotations

from paxos.core.client.events import Connect, Done, Ended, Receiving
from paxos.core.client.stall_grace import EXTENSIONS_MAX
from paxos.core.messages import STILL_WORKING, Results
from tests.core.client.driver import OPTIONS, B, client_with_session, done


def waiting_client(**submit_options):
    s = client_with_session()
    s.submit(b"slow", **submit_options)
    s.flush()
    return s


def test_partly_received_response_restarts_the_response_timeout():
    s = waiting_client()
    for _ in range(20):
        assert s.pass_time(1) == []
        assert s.handle(Receiving()) == []
    assert str(Receiving()) == "receiving"
    assert s.pause == OPTIONS.silence_timeout_s
    assert s.wake() == [Connect(B)]


def test_connection_survives_a_stall_of_the_client():
    s = waiting_client()
    assert s.pass_time(5) == []
    assert s.flush() == []
    assert s.answer(Results(5, (done(2),))) == [Ended(2, Done(9, b"ok"))]


def test_replica_that_stays_silent_after_a_stall_is_abandoned():
    s = waiting_client()
    s.pass_time(60)
    assert s.pause == OPTIONS.silence_timeout_s / 2
    assert s.wake() == [Connect(B)]


def test_short_stall_extends_the_timeout_only_by_its_length():
    s = waiting_client()
    assert s.pass_time(OPTIONS.silence_timeout_s + 0.125) == []
    assert s.pause == 0.125


def test_client_that_always_stalls_fails_over_unless_the_replica_responds():
    s = waiting_client()
    for _ in range(2):
        s.answer(STILL_WORKING)
        for _ in range(EXTENSIONS_MAX):
            assert s.pass_time(5) == []
    assert s.pass_time(5) == [Connect(B)]


def test_stall_does_not_extend_the_deadline_of_a_request():
    [ended] = waiting_client(deadline=104.0).pass_time(5)
    assert isinstance(ended, Ended)
