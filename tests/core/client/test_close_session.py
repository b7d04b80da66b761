"""A client closes its session only when it has the outcome of every request."""

from __future__ import annotations

from paxos.core.client.events import Connected, Disconnected, Ended, Transmit, Unknown
from paxos.core.ids import CLOSE_REQUEST, RequestName
from paxos.core.messages import OpenSession, Result, Results, Status, Submit
from tests.core.client.driver import A, B, ClientDriver, client_with_session, done


def test_idle_session_is_closed_once_and_the_next_command_opens_a_new_one() -> None:
    driver = client_with_session()
    assert driver.client.close_session() == Submit(5, CLOSE_REQUEST, 1, "", (b"",))
    assert driver.client.close_session() is None
    driver.submit(b"next")
    [sent] = driver.flush()
    assert isinstance(sent, Transmit)
    assert isinstance(sent.message, OpenSession)


def test_client_that_only_reads_has_no_session_to_close() -> None:
    assert ClientDriver().client.close_session() is None


def test_session_with_a_request_in_flight_stays_open() -> None:
    driver = client_with_session()
    driver.submit(b"second")
    driver.flush()
    assert driver.client.close_session() is None


def test_session_with_an_unknown_outcome_stays_open_for_a_lookup() -> None:
    driver = client_with_session()
    driver.submit(b"second", deadline=driver.now + 1)
    driver.flush()
    [ended] = driver.pass_time(1)
    assert isinstance(ended, Ended)
    assert isinstance(ended.outcome, Unknown)
    assert driver.client.close_session() is None


def test_disconnected_client_does_not_connect_to_close_its_session() -> None:
    driver = client_with_session()
    driver.handle(Disconnected(A))
    assert driver.client.close_session() is None


def test_retry_whose_result_has_expired_ends_as_unknown_and_is_not_sent_again() -> None:
    driver = client_with_session()
    (token,) = driver.submit(b"second")
    driver.flush()
    driver.handle(Disconnected(A))
    driver.handle(Connected(B))
    refused = Result(2, Status.REFUSED, 9, b"its result has expired")
    reason = "an earlier attempt had no answer; now: its result has expired"
    assert driver.answer(Results(5, (refused,))) == [
        Ended(token, Unknown(reason, RequestName(5, 2)))
    ]


def test_client_that_leaves_its_cluster_resends_nothing_and_opens_a_new_session() -> None:
    driver = client_with_session()
    driver.submit(b"in flight")
    driver.flush()
    assert driver.client.leave_cluster("it was restored", driver.now) == [
        Ended(2, Unknown("it was sent, and then it was restored", RequestName(5, 2)))
    ]
    assert driver.client.seen_through == 0
    driver.submit(b"next")
    driver.open(session=5)  # a new edge issues the same IDs again
    [ended] = driver.answer(Results(5, (done(1),)))
    assert isinstance(ended, Ended)
    assert ended.token == 3
