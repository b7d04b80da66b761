"""Results from a follower end a request only if they show that it was applied."""

from __future__ import annotations

from paxos.core.client.events import Done, Ended, FollowerAnswered
from paxos.core.messages import Result, Results, Status
from tests.core.client.driver import client_with_session


def test_first_result_ends_the_request_and_the_second_is_ignored() -> None:
    driver = client_with_session()
    (token,) = driver.submit(b"second")
    driver.flush()
    results = Results(5, (Result(2, Status.DONE, 9, b"ok"),))
    assert driver.handle(FollowerAnswered(results)) == [Ended(token, Done(9, b"ok"))]
    assert driver.client.seen_through == 9
    assert driver.answer(results) == []


def test_rejections_and_unknown_sessions_from_a_follower_are_ignored() -> None:
    driver = client_with_session()
    driver.submit(b"second")
    driver.flush()
    for session, status in ((5, Status.EXPIRED), (5, Status.REFUSED), (6, Status.DONE)):
        event = FollowerAnswered(Results(session, (Result(2, status, 9, b""),)))
        assert driver.handle(event) == []
        assert str(event).startswith("<- follower Results")
