"""Commands that share a record still end, time out and are resent one by one."""

from __future__ import annotations

import math

from paxos.core.client.events import (
    ClientEffect,
    Connected,
    Disconnected,
    Done,
    Ended,
    Failed,
    Refused,
    Transmit,
    Unknown,
)
from paxos.core.client.send_window import INITIAL_BYTES
from paxos.core.ids import RequestName
from paxos.core.messages import Result, Results, Status, Submit
from tests.core.client.driver import A, B, client_with_session, done


def submit(first: int, acked_through: int, *commands: bytes) -> ClientEffect:
    return Transmit(Submit(5, first, acked_through, "m", commands))


def test_cancelled_command_in_an_unsent_batch_gets_no_request_number() -> None:
    driver = client_with_session()
    _, second, third = driver.submit(b"a", b"b", b"c")
    driver.client.cancel(second)
    assert driver.flush() == [submit(2, 1, b"a", b"c")]
    assert driver.answer(Results(5, (done(3),))) == [Ended(third, Done(9, b"ok"))]


def test_cancelled_command_in_a_sent_batch_is_not_sent_again() -> None:
    driver = client_with_session()
    first, second, third = driver.submit(b"a", b"b", b"c")
    driver.flush()
    driver.client.cancel(second)
    driver.handle(Disconnected(A))
    assert driver.handle(Connected(B)) == [submit(2, 1, b"a"), submit(4, 1, b"c")]
    assert driver.answer(Results(5, (done(2, 7), done(3, 8), done(4, 9)))) == [
        Ended(first, Done(7, b"ok")),
        Ended(third, Done(9, b"ok")),
    ]


def test_results_in_any_order_and_of_any_kind_reach_their_own_commands() -> None:
    driver = client_with_session()
    tokens = driver.submit(b"a", b"b", b"c", b"d", b"e")
    driver.flush()
    results = (
        done(4, data=b"C"),
        Result(2, Status.FAILED, 9, b"no"),
        Result(3, Status.REFUSED, 9, b"never"),
        done(4, data=b"duplicate"),
        done(6, data=b"E"),
    )
    assert driver.answer(Results(5, results)) == [
        Ended(tokens[2], Done(9, b"C")),
        Ended(tokens[0], Failed(9, "no")),
        Ended(tokens[1], Refused("never")),
        Ended(tokens[4], Done(9, b"E")),
    ]
    assert driver.client.oldest_request[0] == RequestName(5, 5)


def test_rest_of_a_partly_answered_batch_times_out_under_its_own_request_names() -> None:
    driver = client_with_session()
    driver.submit(b"a", b"b", b"c", deadline=driver.now + 1)
    driver.flush()
    driver.answer(Results(5, (done(2),)))
    outcomes = [each.outcome for each in driver.pass_time(1) if isinstance(each, Ended)]
    assert [each.request for each in outcomes if isinstance(each, Unknown)] == [
        RequestName(5, 3),
        RequestName(5, 4),
    ]


def test_each_part_of_a_batch_frees_its_own_share_of_the_send_window() -> None:
    driver = client_with_session(submission_bytes_max=INITIAL_BYTES)
    a, b, c, d = (bytes([n]) * (INITIAL_BYTES // 2 - 1) for n in range(4))
    driver.submit(a, b, c, d)
    assert driver.flush() == [submit(2, 1, a, b)]
    assert driver.answer(Results(5, (done(2),)))[1:] == [submit(4, 2, c)]


def test_submission_without_commands_sends_nothing_and_sets_no_timer() -> None:
    driver = client_with_session()
    assert not driver.submit(deadline=driver.now + 0.5)
    driver.submit(b"a", deadline=math.inf)
    assert driver.flush() == [submit(2, 1, b"a")]
    assert driver.pause > 0.5
