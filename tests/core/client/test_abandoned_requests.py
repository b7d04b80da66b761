"""Requests that end before the response timeout still reveal a dead connection."""

from __future__ import annotations

import pytest

from paxos.core.client.events import Connect, Connected, Receiving
from paxos.core.messages import STILL_WORKING, Level
from tests.core.client.driver import FAR_DEADLINE, OPTIONS, B, ClientDriver, client_with_session

SHORT_S = 0.75


def submit_until_timeout(s: ClientDriver) -> list:
    s.submit(b"a", deadline=s.now + SHORT_S)
    return s.flush() + s.wake()


def read_until_timeout(s: ClientDriver) -> list:
    s.client.read_all(Level.LINEARIZABLE, "m", [b""], s.now + SHORT_S)
    return s.flush() + s.wake()


def submit_and_cancel(s: ClientDriver) -> list:
    [token] = s.submit(b"a")
    effects = s.flush() + s.pass_time(min(SHORT_S, s.pause))
    s.client.cancel(token, s.now)
    return effects + s.flush()


@pytest.mark.parametrize("abandon", [submit_until_timeout, read_until_timeout, submit_and_cancel])
def test_silence_adds_up_across_short_requests_until_the_client_fails_over(abandon):
    s = client_with_session()
    for _ in range(2):
        assert Connect(B) not in abandon(s)
        assert s.pass_time(60) == []  # no response is due, so this does not count
    assert Connect(B) in abandon(s)


def test_silence_adds_up_while_a_watch_is_pending():
    s = client_with_session()
    s.client.watch("m", b"", FAR_DEADLINE)
    assert [Connect(B) in submit_until_timeout(s) for _ in range(3)] == [False, False, True]


@pytest.mark.parametrize("sign_of_life", ["message", "part of a frame"])
def test_late_sign_of_life_restores_the_whole_response_timeout(sign_of_life):
    s = client_with_session()
    submit_until_timeout(s)
    if sign_of_life == "message":
        s.answer(STILL_WORKING)
    else:
        s.handle(Receiving())
    s.submit(b"b")
    s.flush()
    assert s.pause == OPTIONS.silence_timeout_s


def test_new_connection_gets_the_whole_response_timeout():
    s = client_with_session()
    for _ in range(3):
        submit_until_timeout(s)
    s.wake()  # the third request times out during the connection attempt
    s.handle(Connected(B))
    s.submit(b"b")
    s.flush()
    assert s.pause >= OPTIONS.silence_timeout_s
