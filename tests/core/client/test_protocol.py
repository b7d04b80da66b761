"""The sans-I/O client: batching, retries, failover, timeouts and request outcomes."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from random import Random
from typing import get_args

import pytest

from paxos.core.client.events import (
    Answered,
    ClientEffect,
    ClientEvent,
    Connect,
    Connected,
    DeadlinePassed,
    Disconnected,
    Done,
    Ended,
    Failed,
    ReadsAnswered,
    Refused,
    Transmit,
    Unknown,
)
from paxos.core.client.protocol import Client, ClientOptions
from paxos.core.ids import RequestName
from paxos.core.messages import (
    KEEPALIVE,
    CancelWatch,
    ClientAnswer,
    FreshAnswer,
    Level,
    OpenSession,
    Overloaded,
    Read,
    ReadAnswer,
    Redirect,
    Result,
    Results,
    SessionOpened,
    Status,
    StatusAnswer,
    Submit,
    Watch,
)
from paxos.core.serving.confirmation.gate import ISOLATION_TEXT
from tests.core.client.driver import (
    FAR_DEADLINE,
    OPTIONS,
    A,
    B,
    C,
    ClientDriver,
    client_with_session,
    done,
)

BACKOFF = (OPTIONS.backoff_min_s / 2, OPTIONS.backoff_min_s)


# --- requests -----------------------------------------------------------------------------------


def test_abandon_marks_sent_commands_unknown_and_unsent_commands_refused() -> None:
    s = client_with_session()
    (sent,) = s.submit(b"sent")
    watch = s.client.watch("m", b"", FAR_DEADLINE)
    s.flush()
    (unsent,) = s.submit(b"unsent")
    assert s.client.abandon("it was denied") == [
        Ended(sent, Unknown("it was sent, and then it was denied", RequestName(5, 2))),
        Ended(watch, Refused("it was denied")),
        Ended(unsent, Refused("it was denied")),
    ]
    assert s.client.abandon("again") == []


def test_hold_commands_delays_only_later_commands_until_released() -> None:
    s = client_with_session()
    s.submit(b"before")
    first = s.client.hold_commands()
    s.submit(b"between")
    second = s.client.hold_commands()
    s.submit(b"after")
    assert [each.message.commands for each in s.flush()] == [(b"before",)]
    for hold, command in ((first, b"between"), (second, b"after")):
        assert s.flush() == []
        s.client.release_commands(hold)
        assert [each.message.commands for each in s.flush()] == [(command,)]


def test_client_without_endpoints_is_refused() -> None:
    with pytest.raises(ValueError, match="at least one endpoint"):
        Client((), Random(1))


def test_idle_client_does_not_connect_or_set_a_timer() -> None:
    s = ClientDriver()
    assert s.flush() == []
    assert s.client.next_deadline() == math.inf


def test_first_request_is_sent_after_connecting_and_opening_a_session() -> None:
    s = ClientDriver()
    assert s.submit(b"x", b"y") == range(1, 3)
    assert s.flush() == [Connect(A)]
    nonce = s.handle(Connected(A))[0]
    assert isinstance(nonce, Transmit)
    assert isinstance(nonce.message, OpenSession)
    assert 0 < nonce.message.nonce < 2**63
    effects = s.answer(SessionOpened(nonce.message.nonce, 5))
    assert effects == [Transmit(Submit(5, 1, 0, "m", (b"x", b"y")))]
    assert s.answer(Results(5, (done(1), done(2, 10, b"no")))) == [
        Ended(1, Done(9, b"ok")),
        Ended(2, Done(10, b"no")),
    ]
    assert s.client.seen_through == 10
    assert s.client.next_deadline() == math.inf


def test_flush_batches_consecutive_commands_for_the_same_state_machine() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.submit(b"b", b"c")
    s.submit(b"d", machine="other")
    s.submit(b"e")
    assert s.flush() == [
        Transmit(Submit(5, 2, 1, "m", (b"a", b"b", b"c"))),
        Transmit(Submit(5, 5, 1, "other", (b"d",))),
        Transmit(Submit(5, 6, 1, "m", (b"e",))),
    ]


def test_commands_are_not_sent_until_flushed() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    s.submit(b"b")
    assert s.answer(Results(5, (done(2),))) == [Ended(2, Done(9, b"ok"))]
    assert s.flush() == [Transmit(Submit(5, 3, 2, "m", (b"b",)))]


def test_submissions_are_split_at_the_command_and_byte_limits() -> None:
    s = client_with_session(submission_commands_max=3, submission_bytes_max=10)
    s.submit(b"1", b"2", b"3", b"4", b"55555", b"66666", b"7" * 20, b"8")
    assert s.flush() == [
        Transmit(Submit(5, 2, 1, "m", (b"1", b"2", b"3"))),
        Transmit(Submit(5, 5, 1, "m", (b"4", b"55555"))),
        Transmit(Submit(5, 7, 1, "m", (b"66666",))),
        Transmit(Submit(5, 8, 1, "m", (b"7" * 20,))),
        Transmit(Submit(5, 9, 1, "m", (b"8",))),
    ]


def test_requests_over_the_window_wait_for_earlier_ones_to_complete() -> None:
    s = client_with_session(window_max=2)
    s.submit(b"a", b"b", b"c", b"d")
    assert s.flush() == [Transmit(Submit(5, 2, 1, "m", (b"a", b"b")))]
    assert s.answer(Results(5, (done(3),))) == [Ended(3, Done(9, b"ok"))]
    assert s.answer(Results(5, (done(2),))) == [
        Ended(2, Done(9, b"ok")),
        Transmit(Submit(5, 4, 3, "m", (b"c", b"d"))),
    ]


def test_command_rejected_by_the_state_machine_has_failed_outcome() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    refused = Result(2, Status.FAILED, 9, b"no such key \xff")
    assert s.answer(Results(5, (refused,))) == [Ended(2, Failed(9, "no such key \ufffd"))]


def test_oversized_command_is_rejected_without_affecting_others() -> None:
    s = client_with_session(command_bytes_max=5)
    s.submit(b"ok", b"longer")
    assert s.flush() == [
        Ended(3, Refused("a command may have 5 bytes, not 6")),
        Transmit(Submit(5, 2, 1, "m", (b"ok",))),
    ]


def test_requests_over_the_in_flight_limit_are_rejected_immediately() -> None:
    s = client_with_session(requests_max=2)
    s.submit(b"a", b"b", b"c")
    s.submit(b"a", b"b")
    reading = s.client.read(Level.LOCAL, "m", b"", FAR_DEADLINE)
    watching = s.client.watch("m", b"", FAR_DEADLINE)
    effects = s.flush()
    refused = [each.token for each in effects if isinstance(each, Ended)]
    assert refused == [2, 3, 4, reading, watching]
    assert effects[-1] == Transmit(Submit(5, 2, 1, "m", (b"a", b"b")))
    assert "a client may have 2 requests in flight" in str(effects[0])


@pytest.mark.parametrize("ask", ["submit", "read", "watch"])
def test_overlong_state_machine_name_raises_value_error(ask: str) -> None:
    client, name = ClientDriver().client, "m" * 256
    calls: dict[str, Callable[[], object]] = {
        "submit": lambda: client.submit(name, [b""], FAR_DEADLINE),
        "read": lambda: client.read(Level.LOCAL, name, b"", FAR_DEADLINE),
        "watch": lambda: client.watch(name, b"", FAR_DEADLINE),
    }
    with pytest.raises(ValueError, match="at most 255 characters"):
        calls[ask]()


def test_duplicate_and_unsolicited_results_are_ignored() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    assert len(s.answer(Results(5, (done(2), done(2))))) == 1
    assert s.answer(Results(5, (done(2), done(77)))) == []
    assert s.answer(Results(6, (done(2),))) == []
    assert s.answer(StatusAnswer(1, b"{}")) == []


def test_extra_session_opened_response_is_ignored() -> None:
    s = client_with_session()
    assert s.answer(SessionOpened(0, 6)) == []
    s.submit(b"a")
    assert s.flush() == [Transmit(Submit(5, 2, 1, "m", (b"a",)))]


def test_expired_session_id_is_not_reused() -> None:
    s = client_with_session()
    s.submit(b"a", b"b")
    s.flush()
    [wish] = s.answer(Results(5, (Result(2, Status.EXPIRED, 9, b"session expired"),)))
    assert isinstance(wish, Transmit)
    assert isinstance(wish.message, OpenSession)
    assert s.answer(SessionOpened(wish.message.nonce, 5)) == []
    [again] = s.answer(SessionOpened(wish.message.nonce, 6))
    assert again == Transmit(Submit(6, 1, 0, "m", (b"a",)))


def test_request_that_is_canceled_before_its_refusal_is_reported_has_no_outcome() -> None:
    s = client_with_session(command_bytes_max=5)
    canceled, kept = s.submit(b"too long", b"too long")
    s.client.cancel(canceled)
    assert s.flush() == [Ended(kept, Refused("a command may have 5 bytes, not 8"))]


def test_canceled_request_has_no_outcome() -> None:
    s = client_with_session()
    s.submit(b"a", b"b", b"c")
    s.client.cancel(3)
    assert s.flush() == [Transmit(Submit(5, 2, 1, "m", (b"a", b"c")))]
    s.client.cancel(2)
    s.client.cancel(2)
    assert s.answer(Results(5, (done(2), done(3)))) == [Ended(4, Done(9, b"ok"))]
    s.submit(b"d")
    assert s.flush() == [Transmit(Submit(5, 4, 3, "m", (b"d",)))]


# --- deadlines ----------------------------------------------------------------------------------


def test_unsent_request_is_refused_at_its_deadline() -> None:
    s = ClientDriver()
    s.submit(b"a", deadline=101.0)
    s.flush()
    assert s.client.next_deadline() == 101.0
    [ended] = s.wake()
    assert ended == Ended(
        1, Refused("it was not accepted before the deadline: no replica answered")
    )


def test_sent_request_has_unknown_outcome_at_its_deadline() -> None:
    s = client_with_session()
    s.submit(b"a", deadline=101.0)
    s.flush()
    assert s.client.oldest_request[0] == RequestName(5, 2)
    [ended] = s.wake()
    assert s.client.oldest_request[0] is None
    assert ended == Ended(
        2, Unknown("it was sent, and no answer came before the deadline", RequestName(5, 2))
    )
    assert s.answer(Results(5, (done(2),))) == []


def test_deadline_affects_only_the_unanswered_commands_of_a_submission() -> None:
    s = client_with_session()
    s.submit(b"a", b"b", b"c", b"d", deadline=101.0)
    s.flush()
    s.answer(Results(5, (done(2), done(4))))
    assert [each.token for each in s.wake() if isinstance(each, Ended)] == [3, 5]


def test_deadlines_of_completed_requests_do_not_accumulate() -> None:
    s = client_with_session()
    s.client.watch("m", b"", 150.0)
    for number in range(2, 400):
        s.submit(b"a", deadline=200.0 + number)
        s.flush()
        s.answer(Results(5, (done(number),)))
    assert len(s.client._deadlines) < 80
    assert s.client.next_deadline() <= 150.0


# --- retries and unknown outcomes -----------------------------------------------------------------


def test_unanswered_requests_are_resent_unchanged_after_reconnecting() -> None:
    s = client_with_session()
    s.submit(b"a", b"b", b"c")
    s.flush()
    s.answer(Results(5, (done(3),)))
    assert s.handle(Disconnected(A)) == [Connect(B)]
    assert s.handle(Connected(B)) == [
        Transmit(Submit(5, 2, 1, "m", (b"a",))),
        Transmit(Submit(5, 4, 1, "m", (b"c",))),
    ]
    assert s.answer(Results(5, (done(4), done(2)))) == [
        Ended(4, Done(9, b"ok")),
        Ended(2, Done(9, b"ok")),
    ]


def test_session_expiry_on_the_first_attempt_retries_in_a_new_session() -> None:
    s = client_with_session()
    s.submit(b"a", b"b")
    s.flush()
    s.submit(b"late")
    expired = tuple(Result(n, Status.EXPIRED, 9, b"session expired") for n in (2, 3))
    [wish] = s.answer(Results(5, expired))
    assert isinstance(wish, Transmit)
    assert isinstance(wish.message, OpenSession)
    assert s.answer(Results(5, expired)) == []
    assert s.answer(SessionOpened(wish.message.nonce, 6)) == [
        Transmit(Submit(6, 1, 0, "m", (b"a", b"b")))
    ]
    assert s.flush() == [Transmit(Submit(6, 3, 0, "m", (b"late",)))]


def test_sessions_that_expire_in_a_row_are_opened_after_growing_pauses() -> None:
    s = client_with_session()
    s.submit(b"a")
    [submit] = s.flush()

    def expire() -> list:
        expired = Result(submit.message.first, Status.EXPIRED, 9, b"session expired")
        return s.answer(Results(submit.message.session, (expired,)))

    [wish], pauses = expire(), []
    for session in (6, 7, 8):
        [submit] = s.answer(SessionOpened(wish.message.nonce, session))
        assert expire() == []
        pauses.append(s.pause)
        [wish] = s.wake()
    assert 0 < pauses[0] < pauses[1] < pauses[2]

    s.answer(SessionOpened(wish.message.nonce, 9))
    s.answer(Results(9, (done(1),)))
    s.submit(b"b")
    [submit] = s.flush()
    [wish] = expire()
    assert isinstance(wish.message, OpenSession)


def test_session_expiry_after_an_unanswered_attempt_gives_unknown_outcome() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    s.handle(Disconnected(A))
    s.handle(Connected(B))
    expired = Result(2, Status.EXPIRED, 9, b"session expired")
    [ended] = s.answer(Results(5, (expired,)))
    assert ended == Ended(
        2, Unknown("an earlier attempt had no answer; now: session expired", RequestName(5, 2))
    )
    assert list(s.client._sessions) == []


def test_refusal_of_the_first_attempt_gives_refused_outcome() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    refused = Result(2, Status.REFUSED, 9, b"too many requests open")
    assert s.answer(Results(5, (refused,))) == [Ended(2, Refused("too many requests open"))]


def test_refusal_after_an_unanswered_attempt_gives_unknown_outcome() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    s.answer(Redirect(2), B)
    s.handle(Connected(B))
    refused = Result(2, Status.REFUSED, 9, b"too many requests open")
    [ended] = s.answer(Results(5, (refused,)))
    assert isinstance(ended, Ended)
    assert isinstance(ended.outcome, Unknown)


def test_overloaded_response_delays_the_retry() -> None:
    s = client_with_session()
    s.submit(b"a", b"b")
    s.submit(b"c", machine="other")
    s.flush()
    assert s.answer(Overloaded(5, 2, 300, "busy")) == []
    s.submit(b"d")
    assert s.flush() == []
    assert s.pause == pytest.approx(0.3)
    assert s.wake() == [
        Transmit(Submit(5, 2, 1, "m", (b"a", b"b"))),
        Transmit(Submit(5, 5, 1, "m", (b"d",))),
    ]


def test_overload_until_the_deadline_gives_refused_outcome_with_the_reason() -> None:
    s = client_with_session()
    s.submit(b"a", deadline=100.04)
    s.flush()
    s.answer(Overloaded(5, 2, 0, "busy"))
    [ended] = s.wake()
    assert ended == Ended(2, Refused("it was not accepted before the deadline: busy"))


def test_overload_after_an_unanswered_attempt_gives_unknown_outcome() -> None:
    s = client_with_session()
    s.submit(b"a", deadline=100.04)
    s.flush()
    s.handle(Disconnected(A))
    s.handle(Connected(B))
    s.answer(Overloaded(5, 2, 0, "busy"))
    [ended] = s.wake()
    assert isinstance(ended, Ended)
    assert isinstance(ended.outcome, Unknown)


def test_retry_after_overload_skips_canceled_requests() -> None:
    s = client_with_session()
    tokens = s.submit(b"a", b"b", b"c")
    s.flush()
    s.client.cancel(tokens[1])
    s.answer(Overloaded(5, 2, 0, "busy"))
    assert s.wake() == [
        Transmit(Submit(5, 2, 1, "m", (b"a",))),
        Transmit(Submit(5, 4, 1, "m", (b"c",))),
    ]


def test_refusal_of_a_request_that_is_not_in_flight_is_ignored() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    s.answer(Overloaded(5, 2, 0, "busy"))
    assert s.answer(Results(5, (Result(2, Status.REFUSED, 9, b"no"),))) == []


@pytest.mark.parametrize("message", [Overloaded(6, 2, 0, ""), Overloaded(5, 9, 0, "")])
def test_overloaded_response_for_an_unknown_request_is_ignored(message: Overloaded) -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    s.answer(message)
    s.submit(b"b")
    assert s.flush() == [Transmit(Submit(5, 3, 1, "m", (b"b",)))]


def test_open_session_is_retried_after_overload() -> None:
    s = ClientDriver()
    s.submit(b"a")
    s.flush()
    [wish] = s.handle(Connected(A))
    assert isinstance(wish, Transmit)
    assert isinstance(wish.message, OpenSession)
    assert s.answer(Overloaded(wish.message.nonce + 1, 0, 0, "busy")) == []
    assert s.pause == OPTIONS.silence_timeout_s
    assert s.answer(Overloaded(wish.message.nonce, 0, 9999, "busy")) == []
    assert s.pause == OPTIONS.backoff_max_s
    assert s.wake() == [wish]


def test_open_session_is_retried_on_a_new_connection() -> None:
    s = ClientDriver()
    s.submit(b"a")
    s.flush()
    wish = s.handle(Connected(A))
    s.handle(Disconnected(A))
    assert s.handle(Connected(B)) == wish


# --- redirects and failover -----------------------------------------------------------------------


def test_first_redirect_is_followed_immediately() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    assert s.answer(Redirect(2), B) == [Connect(B)]
    assert s.answer(Redirect(2), C) == []
    assert s.handle(Connected(B)) == [Transmit(Submit(5, 2, 1, "m", (b"a",)))]


def test_timeout_error_includes_why_the_leader_connection_failed() -> None:
    s = ClientDriver()
    s.submit(b"a", deadline=s.now + 1.0)
    s.flush()
    s.handle(Disconnected(A, "its certificate has expired"))
    s.handle(Connected(B))
    s.answer(Redirect(1), A)
    why = "the leader could not be used: its certificate has expired"
    assert s.pass_time(1.0) == [
        Ended(1, Refused(f"it was not accepted before the deadline: {why}"))
    ]


def test_redirect_loop_backs_off() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    s.answer(Redirect(2), B)
    for here, hint in [(B, A), (A, B), (B, A)]:
        s.handle(Connected(here))
        assert s.answer(Redirect(1), hint) == []
        assert BACKOFF[0] <= s.pause <= BACKOFF[1]
        assert s.wake() == [Connect(hint)]


@pytest.mark.parametrize("hint", [None, A], ids=["no hint", "a hint to itself"])
def test_redirect_without_a_usable_hint_tries_other_endpoints_after_backoff(
    hint: str | None,
) -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    for elsewhere in (B, C, A, B):
        assert s.answer(Redirect(1), hint) == []
        assert BACKOFF[0] <= s.pause <= BACKOFF[1]
        assert s.wake() == [Connect(elsewhere)]
        s.handle(Connected(elsewhere))
        hint = elsewhere if hint else None


def test_redirect_to_a_recently_failed_endpoint_is_not_followed_immediately() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    assert s.handle(Disconnected(A)) == [Connect(B)]
    s.handle(Connected(B))
    assert s.answer(Redirect(1), A) == []
    assert s.wake() == [Connect(C)]
    s.handle(Connected(C))
    s.now += OPTIONS.silence_timeout_s - 0.01
    s.answer(StatusAnswer(1, b"{}"))
    assert s.answer(Redirect(1), A) == []
    assert s.wake() == [Connect(A)]


def test_redirect_to_an_unlisted_url_is_followed_with_fallback_on_failure() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    assert s.answer(Redirect(9), "tcp://elsewhere") == [Connect("tcp://elsewhere")]
    assert s.handle(Disconnected("tcp://elsewhere")) == [Connect(B)]


def test_successful_request_resets_the_redirect_backoff() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    s.answer(Redirect(2), B)
    s.handle(Connected(B))
    s.answer(Results(5, (done(2),)))
    s.submit(b"b")
    s.flush()
    assert s.answer(Redirect(3), C) == [Connect(C)]


def test_unreachable_endpoints_are_tried_round_robin_with_exponential_backoff() -> None:
    s = ClientDriver()
    s.submit(b"a", deadline=math.inf)
    [connect] = s.flush()
    tried, pauses = [], []
    for _ in range(16):
        assert isinstance(connect, Connect)
        tried.append(connect.endpoint)
        effects = s.handle(Disconnected(connect.endpoint))
        if not effects:
            pauses.append(s.pause)
            effects = s.wake()
        [connect] = effects
    assert tried == [A, B, C] * 5 + [A]
    assert len(pauses) == 15
    longest = [0.1, 0.1, 0.1, 0.2, 0.2, 0.2, 0.4, 0.4, 0.4, 0.8, 0.8, 0.8, 1.0, 1.0, 1.0]
    assert all(most / 2 <= each <= most for each, most in zip(pauses, longest, strict=True))


def test_disconnect_before_any_response_counts_toward_backoff() -> None:
    s = ClientDriver(A)
    s.submit(b"a")
    s.flush()
    s.handle(Connected(A))
    assert s.handle(Disconnected(A)) == [Connect(A)]
    s.handle(Connected(A))
    assert s.handle(Disconnected(A)) == []
    assert s.pause >= BACKOFF[0]


def test_idle_client_reconnects_only_when_it_has_a_request() -> None:
    s = client_with_session()
    assert s.handle(Disconnected(A)) == []
    assert s.client.next_deadline() == math.inf
    s.submit(b"a")
    assert s.flush() == [Connect(B)]


@pytest.mark.parametrize("event", [Connected(C), Disconnected(C), Connected(A)])
def test_stale_connection_events_are_ignored(event: ClientEvent) -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    assert s.handle(event) == []
    assert s.answer(Results(5, (done(2),))) == [Ended(2, Done(9, b"ok"))]


def test_disconnect_while_waiting_to_dial_is_ignored() -> None:
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    s.answer(Redirect(0))
    assert s.handle(Disconnected(B)) == []
    assert s.wake() == [Connect(B)]


# --- idle timeouts --------------------------------------------------------------------------------


def test_idle_timeout_with_a_request_in_flight_triggers_failover() -> None:
    s = client_with_session()
    s.now += 60.0
    s.submit(b"a")
    s.flush()
    assert s.pause == pytest.approx(OPTIONS.silence_timeout_s)
    assert s.wake() == [Connect(B)]


def test_each_response_restarts_the_idle_timeout() -> None:
    s = client_with_session()
    s.submit(b"a", b"b")
    s.flush()
    s.now += 1.5
    s.answer(Results(5, (done(2),)))
    assert s.pause == pytest.approx(OPTIONS.silence_timeout_s)


def test_discovered_endpoints_are_used_for_failover() -> None:
    session = ClientDriver(A)
    session.client.update_endpoints([B, "", A])
    session.submit(b"x")
    assert session.flush() == [Connect(A)]
    assert session.handle(Disconnected(A)) == [Connect(B)]
    session.handle(Disconnected(B))
    assert session.wake() == [Connect(A)]


def test_duplicate_endpoint_does_not_prevent_failover() -> None:
    session = ClientDriver(A, A, B)
    session.submit(b"x")
    assert session.flush() == [Connect(A)]
    assert session.handle(Disconnected(A)) == [Connect(B)]


def test_member_endpoints_are_tried_before_nonmembers() -> None:
    session = ClientDriver(A, B)
    session.client.update_endpoints([C, C, A])
    session.submit(b"x")
    assert session.flush() == [Connect(A)]
    assert session.handle(Disconnected(A)) == [Connect(C)]
    session.handle(Disconnected(C))
    assert session.wake() == [Connect(B)]


def test_newly_discovered_endpoints_replace_the_previous_ones() -> None:
    session = ClientDriver(A)
    session.client.update_endpoints([B])
    session.client.update_endpoints([C])
    session.submit(b"x")
    session.flush()
    assert session.handle(Disconnected(A)) == [Connect(C)]


def test_connect_timeout_triggers_failover() -> None:
    s = ClientDriver()
    s.submit(b"a")
    assert s.flush() == [Connect(A)]
    assert s.wake() == [Connect(B)]


def test_idle_timeout_starts_after_the_overload_backoff() -> None:
    s = client_with_session()
    s.submit(b"a", machine="m")
    s.submit(b"b", machine="n")
    s.flush()
    s.now += 1.9
    s.answer(Overloaded(5, 2, 1000, "busy"))
    assert s.pause == pytest.approx(1.0)
    assert s.client._response_deadline() == pytest.approx(s.now + 1.0 + OPTIONS.silence_timeout_s)


LIVENESS_PROBE = Transmit(Read(0, Level.LOCAL, "", b"", 0))
PROBE_INTERVAL_S = OPTIONS.watch_silence_timeout_s / 2


def watching(options: ClientOptions = OPTIONS) -> ClientDriver:
    """Return a client with one watch in flight and nothing else."""
    s = ClientDriver(options=options)
    s.client.watch("m", b"", math.inf)
    s.flush()
    s.handle(Connected(A))
    return s


def test_watching_client_fails_over_after_an_unanswered_probe() -> None:
    assert OPTIONS.watch_silence_timeout_s <= 5.0
    s = watching()
    began = s.now
    assert s.wake() == [LIVENESS_PROBE]
    assert s.wake() == [Connect(B)]
    assert s.now - began == pytest.approx(OPTIONS.watch_silence_timeout_s)


def test_watch_idle_timeout_is_configurable() -> None:
    s = watching(ClientOptions(watch_silence_timeout_s=60.0))
    began = s.now
    assert [s.wake(), s.wake()] == [[LIVENESS_PROBE], [Connect(B)]]
    assert s.now - began == pytest.approx(60.0)


def test_watching_client_stays_connected_while_probes_are_answered() -> None:
    s = watching()
    for _ in range(100):
        assert s.wake() == [LIVENESS_PROBE]
        s.now += 0.1
        assert s.answer(ReadAnswer(0, Status.FAILED, 9, b"there is no such machine")) == []
        assert s.pause == pytest.approx(PROBE_INTERVAL_S)


def test_paused_client_probes_before_failing_over() -> None:
    s = watching()
    assert s.pass_time(600.0) == [LIVENESS_PROBE]
    assert s.pause == pytest.approx(PROBE_INTERVAL_S)


def test_read_during_a_watch_uses_the_normal_idle_timeout() -> None:
    s = watching()
    s.now += PROBE_INTERVAL_S / 2
    token = s.client.read(Level.LOCAL, "m", b"", FAR_DEADLINE)
    s.flush()
    assert s.pause == pytest.approx(OPTIONS.silence_timeout_s)
    s.answer(ReadAnswer(token, Status.DONE, 9, b""))
    assert s.pause == pytest.approx(PROBE_INTERVAL_S)


def test_flush_does_not_restart_the_watch_probe_timer() -> None:
    s = watching()
    s.now += PROBE_INTERVAL_S / 2
    assert s.flush() == []
    assert s.pause == pytest.approx(PROBE_INTERVAL_S / 2)


def measure_idle_timeout(s: ClientDriver) -> float:
    """Accept the connection without responding, and return the client's idle timeout."""
    s.handle(Connected(s.client._endpoint))
    pause = s.pause
    if not s.wake():
        s.wake()
    return pause


def test_idle_timeout_grows_with_jitter_up_to_its_maximum() -> None:
    """Without backoff, retries can fill every slot of a slow cluster."""
    s = client_with_session()
    s.submit(b"a", deadline=math.inf)
    s.flush()
    assert s.pause == pytest.approx(OPTIONS.silence_timeout_s)
    assert s.wake() == [Connect(B)]  # the first failover is not delayed
    borne = [measure_idle_timeout(s) for _ in range(12)]
    assert all(each >= OPTIONS.silence_timeout_s for each in borne)
    assert borne[0] <= 2 * OPTIONS.silence_timeout_s
    assert all(after <= 2 * before for before, after in pairwise(borne))
    longest = OPTIONS.silence_timeout_max_s
    assert all(longest / 2 <= each <= longest for each in borne[-3:])
    assert len(set(borne)) == len(borne)  # jitter keeps clients from retrying together


def test_idle_timeout_keeps_growing_across_redirects() -> None:
    s = client_with_session()
    s.submit(b"a", deadline=math.inf)
    s.flush()
    borne, effects = [s.pause], s.wake()
    while len(borne) < 10:
        effects = effects or s.wake()
        [connect] = effects
        assert isinstance(connect, Connect)
        s.handle(Connected(connect.endpoint))
        if connect.endpoint == A:
            borne.append(s.pause)
            effects = s.wake()
        else:
            effects = s.answer(Redirect(1), A)
    assert borne[0] == pytest.approx(OPTIONS.silence_timeout_s)
    assert borne[-1] >= OPTIONS.silence_timeout_max_s / 2


def test_connect_timeout_does_not_grow() -> None:
    s = client_with_session()
    s.submit(b"a", deadline=math.inf)
    s.flush()
    assert s.wake() == [Connect(B)]
    measure_idle_timeout(s)
    assert s.pause == pytest.approx(OPTIONS.silence_timeout_s)


@pytest.mark.parametrize("level", [None, Level.LINEARIZABLE, Level.LOCAL])
def test_successful_response_resets_the_idle_timeout_to_its_initial_value(
    level: Level | None,
) -> None:
    s = client_with_session()
    s.submit(b"a", deadline=math.inf)
    s.flush()
    assert s.wake() == [Connect(B)]
    assert measure_idle_timeout(s) > OPTIONS.silence_timeout_s
    s.handle(Connected(s.client._endpoint))
    if level is None:
        s.answer(Results(5, (done(2),)))
    else:
        token = s.client.read(level, "m", b"", math.inf)
        s.flush()
        s.answer(ReadAnswer(token, Status.DONE, 9, b""))
    s.submit(b"b", deadline=math.inf)
    s.flush()
    assert s.pause == pytest.approx(OPTIONS.silence_timeout_s)


def test_watch_probe_timeout_does_not_increase_the_idle_timeout() -> None:
    s = watching()
    assert [s.wake(), s.wake()] == [[LIVENESS_PROBE], [Connect(B)]]
    s.handle(Connected(B))
    s.client.read(Level.LOCAL, "m", b"", math.inf)
    s.flush()
    assert s.pause == pytest.approx(OPTIONS.silence_timeout_s)


def test_idle_timeout_configured_above_its_maximum_stays_constant() -> None:
    options = ClientOptions(silence_timeout_s=3.0, silence_timeout_max_s=1.0)
    s = ClientDriver(options=options)
    s.submit(b"a", deadline=math.inf)
    s.flush()
    assert [measure_idle_timeout(s) for _ in range(3)] == pytest.approx([3.0] * 3)


# --- reads and watches --------------------------------------------------------------------------


def test_reads_are_sent_with_their_consistency_level_and_minimum_slot() -> None:
    s = client_with_session()
    assert s.client.seen_through == 3
    s.client.read(Level.LOCAL, "m", b"1", FAR_DEADLINE)
    s.client.read(Level.SESSION, "m", b"2", FAR_DEADLINE)
    s.client.read(Level.SESSION, "m", b"3", FAR_DEADLINE, at_least=1)
    s.client.read(Level.LINEARIZABLE, "m", b"4", FAR_DEADLINE)
    s.client.watch("m", b"5", FAR_DEADLINE)
    assert s.flush() == [
        Transmit(Read(2, Level.LOCAL, "m", b"1", 0)),
        Transmit(Read(3, Level.SESSION, "m", b"2", 3)),
        Transmit(Read(4, Level.SESSION, "m", b"3", 1)),
        Transmit(Read(5, Level.LINEARIZABLE, "m", b"4", 0)),
        Transmit(Watch(6, "m", b"5", 3)),
    ]


def test_reads_are_not_sent_until_flushed() -> None:
    s = client_with_session()
    s.client.read(Level.LOCAL, "m", b"1", FAR_DEADLINE)
    assert s.pass_time(0.1) == []
    assert len(s.flush()) == 1


def test_responses_complete_reads_and_watches() -> None:
    s = client_with_session()
    reading = s.client.read(Level.LINEARIZABLE, "m", b"", FAR_DEADLINE)
    watching = s.client.watch("m", b"", FAR_DEADLINE)
    s.flush()
    assert s.answer(ReadAnswer(reading, Status.DONE, 12, b"v")) == [Ended(reading, Done(12, b"v"))]
    assert s.client.seen_through == 12
    assert s.answer(ReadAnswer(reading, Status.DONE, 13, b"v")) == []
    assert s.answer(ReadAnswer(watching, Status.FAILED, 14, b"compacted")) == [
        Ended(watching, Failed(14, "compacted"))
    ]


def test_reads_and_watches_are_resent_after_reconnecting() -> None:
    s = client_with_session()
    s.client.read(Level.LINEARIZABLE, "m", b"1", FAR_DEADLINE)
    s.client.watch("m", b"2", FAR_DEADLINE)
    asked = s.flush()
    assert s.answer(Redirect(2), B) == [Connect(B)]
    assert s.handle(Connected(B)) == asked


@pytest.mark.parametrize("level", [Level.LOCAL, Level.SESSION])
def test_refused_local_or_session_read_is_not_retried(level: Level) -> None:
    s = client_with_session()
    token = s.client.read(level, "m", b"", FAR_DEADLINE)
    s.flush()
    answer = ReadAnswer(token, Status.REFUSED, 9, b"too many reads")
    assert s.answer(answer) == [Ended(token, Refused("too many reads"))]


def test_session_read_at_an_isolated_node_is_retried_and_ends_with_the_cause() -> None:
    s = client_with_session()
    token = s.client.read(Level.SESSION, "m", b"", s.now + 1.0)
    asked = s.flush()
    reason = f"n1 {ISOLATION_TEXT}, and n2 last ran other code"
    assert s.answer(ReadAnswer(token, Status.REFUSED, 9, reason.encode())) == []
    assert s.wake() == asked
    assert Ended(token, Refused(reason)) in s.pass_time(1.0)


def test_refused_linearizable_read_is_retried_once_before_failover() -> None:
    s = client_with_session()
    tokens = [s.client.read(Level.LINEARIZABLE, "m", b"", FAR_DEADLINE) for _ in range(2)]
    asked = s.flush()
    for token in tokens:
        assert s.answer(ReadAnswer(token, Status.REFUSED, 9, b"too many reads")) == []
    assert BACKOFF[0] <= s.pause <= BACKOFF[1]
    assert s.wake() == asked
    assert s.answer(ReadAnswer(tokens[0], Status.REFUSED, 9, b"too many reads")) == []
    assert s.wake() == [Connect(B)]


def refuse(s: ClientDriver, *tokens: int) -> None:
    for token in tokens:
        assert s.answer(ReadAnswer(token, Status.REFUSED, 9, b"too many reads")) == []


def numbers_sent(effects: list[ClientEffect]) -> list[int]:
    """The numbers of the reads that are sent; empty if the client connects elsewhere instead."""
    return [each.message.number for each in effects if isinstance(each, Transmit)]


@pytest.mark.parametrize("response", [ReadAnswer, partial(FreshAnswer, age=0)])
def test_reads_throttled_by_a_slow_replica_complete_without_reconnecting(response) -> None:
    """A failover would discard the reads that were already admitted."""
    s = client_with_session()
    waiting = [s.client.read(Level.LINEARIZABLE, "m", b"", FAR_DEADLINE) for _ in range(10)]
    s.flush()
    admitted = waiting.pop(0)
    while waiting:
        answered_at = s.now + OPTIONS.silence_timeout_s / 3
        while s.now < answered_at:
            refuse(s, *waiting)
            assert numbers_sent(s.wake()) == waiting
        assert s.answer(response(admitted, Status.DONE, 9, b"")) == [Ended(admitted, Done(9, b""))]
        admitted = waiting.pop(0)


@pytest.mark.parametrize("gives_up", [False, True], ids=["holds them", "refuses them later"])
def test_client_fails_over_from_a_saturated_replica_that_completes_no_reads(gives_up: bool) -> None:
    s = client_with_session()
    admitted, excess = (s.client.read(Level.LINEARIZABLE, "m", b"", FAR_DEADLINE) for _ in range(2))
    s.flush()

    def seconds_until_failover(endpoint: str) -> float:
        nonlocal admitted, excess
        began = s.now
        for _ in range(1000):
            refuse(s, excess)
            if gives_up:
                refuse(s, admitted)
                admitted, excess = excess, admitted
            if (effects := s.wake()) == [Connect(endpoint)]:
                return s.now - began
            assert excess in numbers_sent(effects)
        raise AssertionError("the client never failed over")

    first = seconds_until_failover(B)
    assert OPTIONS.silence_timeout_s <= first <= OPTIONS.silence_timeout_s + 2 * BACKOFF[1]
    admitted, excess = numbers_sent(s.handle(Connected(B)))
    assert first < seconds_until_failover(C) <= 2 * OPTIONS.silence_timeout_s + 2 * BACKOFF[1]


def test_read_refused_on_a_new_connection_is_retried_before_failover() -> None:
    """Leaving a busy leader immediately would cause a redirect loop."""
    s = client_with_session()
    s.handle(Disconnected(A))
    token = s.client.read(Level.LINEARIZABLE, "m", b"", FAR_DEADLINE)
    assert s.flush() == [Connect(B)]
    asked = s.handle(Connected(B))
    assert [type(each) for each in asked] == [Transmit]
    assert s.answer(ReadAnswer(token, Status.REFUSED, 9, b"too many reads")) == []
    assert s.wake() == asked


def test_read_response_after_a_redirect_still_completes_the_read() -> None:
    s = client_with_session()
    token = s.client.read(Level.LINEARIZABLE, "m", b"", FAR_DEADLINE)
    s.flush()
    s.answer(Redirect(0))
    assert s.answer(ReadAnswer(token, Status.DONE, 9, b"x")) == [Ended(token, Done(9, b"x"))]


def test_read_refused_until_its_deadline_reports_the_reason() -> None:
    s = client_with_session()
    token = s.client.read(Level.LINEARIZABLE, "m", b"", 100.04)
    s.flush()
    s.answer(ReadAnswer(token, Status.REFUSED, 9, b"too many reads"))
    assert s.wake() == [Ended(token, Refused("too many reads"))]


def test_sent_read_has_refused_outcome_at_its_deadline() -> None:
    s = client_with_session()
    token = s.client.read(Level.LINEARIZABLE, "m", b"", 101.0)
    s.flush()
    [ended, cancel] = s.wake()
    assert isinstance(ended, Ended)
    assert ended.token == token
    assert isinstance(ended.outcome, Refused)
    assert cancel == Transmit(CancelWatch(token))


def test_canceled_read_is_canceled_on_the_replica_only_if_it_was_sent() -> None:
    s = client_with_session()
    sent = s.client.read(Level.LINEARIZABLE, "m", b"", FAR_DEADLINE)
    s.flush()
    s.client.cancel(s.client.read(Level.LINEARIZABLE, "m", b"", FAR_DEADLINE))
    s.client.cancel(sent)
    assert s.flush() == [Transmit(CancelWatch(sent))]


def test_expired_or_canceled_watch_is_canceled_on_the_replica() -> None:
    s = client_with_session()
    first = s.client.watch("m", b"", 101.0)
    second = s.client.watch("m", b"", FAR_DEADLINE)
    s.flush()
    effects = s.wake()
    assert isinstance(effects[0], Ended)
    assert effects[1:] == [Transmit(CancelWatch(first))]
    s.client.cancel(second)
    assert s.flush() == [Transmit(CancelWatch(second))]
    assert s.flush() == []


def test_pending_query_is_found_until_it_ends() -> None:
    s = client_with_session()
    token = s.client.watch("m", b"", s.now + 1.0)
    assert s.client.pending_query(token).message.number == token
    s.client.cancel(token)
    assert s.client.pending_query(token) is None


def test_watch_that_expires_after_an_unanswered_probe_blames_the_replica() -> None:
    s = client_with_session()
    s.client.watch("m", b"", s.now + 4.0)
    s.flush()
    assert s.wake() == [Transmit(KEEPALIVE)]
    assert "its replica has stopped responding" in s.wake()[0].outcome.reason


def test_watch_that_expires_on_the_replica_reports_that_no_event_arrived() -> None:
    s = client_with_session()
    token = s.client.watch("m", b"", s.now + 1.0)
    s.flush()
    assert s.wake()[0] == Ended(token, Refused("no event arrived before the deadline"))


def test_watch_that_expires_unsent_reports_the_queue() -> None:
    s = client_with_session()
    token = s.client.watch("m", b"", s.now)
    reason = "no answer before the deadline: too many requests were queued ahead of it"
    assert s.flush() == [Ended(token, Refused(reason))]


def test_watch_that_expires_during_failover_reports_the_outage() -> None:
    s = ClientDriver()
    token = s.client.watch("m", b"", s.now + OPTIONS.watch_silence_timeout_s + 0.1)
    s.flush()
    s.handle(Connected(A))
    assert [s.wake(), s.wake()] == [[LIVENESS_PROBE], [Connect(B)]]
    assert s.wake() == [Ended(token, Refused("no answer before the deadline: no replica answered"))]


def test_watch_and_read_canceled_before_the_flush_are_not_sent() -> None:
    s = client_with_session()
    s.client.cancel(s.client.watch("m", b"", FAR_DEADLINE))
    s.client.cancel(s.client.read(Level.LOCAL, "m", b"", FAR_DEADLINE))
    assert s.flush() == []


# --- dispatch and string forms --------------------------------------------------------------------


def test_dispatch_table_covers_every_response_type() -> None:
    assert {*ClientDriver().client._response_handlers, Redirect} == set(get_args(ClientAnswer))


def test_events_effects_and_outcomes_have_a_short_string_form() -> None:
    said = [
        Connected(A),
        Disconnected(A),
        Answered(Redirect(2)),
        ReadsAnswered([ReadAnswer(1, Status.DONE, 9, b""), ReadAnswer(2, Status.REFUSED, 9, b"")]),
        DeadlinePassed(),
        Connect(A),
        Transmit(CancelWatch(3)),
        Ended(4, Done(9, b"ok")),
        Ended(4, Failed(9, "no")),
        Ended(4, Refused("no")),
        Ended(4, Unknown("gone")),
    ]
    assert [str(each) for each in said] == [
        "connected tcp://a",
        "disconnected tcp://a",
        "<- Redirect(2)",
        "<- ReadAnswer(#1 done slot=9); ReadAnswer(#2 refused slot=9)",
        "deadline",
        "connect tcp://a",
        "-> CancelWatch(#3)",
        "t4 done@9",
        "t4 failed@9: no",
        "t4 refused: no",
        "t4 unknown: gone",
    ]


def test_batched_read_responses_behave_like_individual_ones() -> None:
    statuses = (Status.DONE, Status.REFUSED, Status.FAILED, Status.DONE)

    def asked() -> ClientDriver:
        each = client_with_session()
        for _ in statuses:
            each.client.read(Level.LINEARIZABLE, "m", b"q", FAR_DEADLINE)
        each.flush()
        return each

    answers = [ReadAnswer(n, status, n, b"x") for n, status in enumerate(statuses, 2)]
    alone, together = asked(), asked()
    ended = [effect for answer in answers for effect in alone.answer(answer)]
    assert together.handle(ReadsAnswered(answers)) == ended
    assert [each.token for each in ended if isinstance(each, Ended)] == [2, 4, 5]
    assert together.pause == alone.pause


def test_query_that_does_not_fit_a_frame_is_refused_before_it_is_sent() -> None:
    each = client_with_session(query_bytes_max=3)
    long, short = each.client.read_all(Level.LOCAL, "m", [b"1234", b"123"], FAR_DEADLINE)
    watch = each.client.watch("m", b"1234", FAR_DEADLINE)
    refused = Refused("a query may have 3 bytes, not 4")
    assert each.flush() == [
        Ended(long, refused),
        Ended(watch, refused),
        Transmit(Read(short, Level.LOCAL, "m", b"123", 0)),
    ]


def test_only_a_done_outcome_is_truthy() -> None:
    outcomes = [Done(1, b""), Failed(1, "no"), Refused("no"), Unknown("no answer")]
    assert [bool(each) for each in outcomes] == [True, False, False, False]
