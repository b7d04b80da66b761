"""Bounded-staleness reads in the sans-I/O client."""

from __future__ import annotations

import random

import pytest

from paxos.core.client import Client
from paxos.core.client_events import (
    Answered,
    Connect,
    Connected,
    Done,
    Ended,
    Failed,
    Refused,
    Transmit,
)
from paxos.core.config import FEATURE_AGES
from paxos.core.messages import FreshAnswer, FreshRead, Level, Read, ReadAnswer, Status

FAR = 1e9


def asking(
    max_age: int, feature: int = FEATURE_AGES, level: Level = Level.LINEARIZABLE
) -> tuple[Client, object]:
    """Return a client and the read that it sent at second 10, after an hour of suspend."""
    client = Client(["a", "b"], random.Random(1))
    client.read(level, "m", b"q", FAR, max_age=max_age)
    assert client.flush(9.0) == [Connect("a")]
    (sent,) = client.handle(Connected("a", feature), 10.0, 3600.0)
    assert isinstance(sent, Transmit)
    return client, sent.message


def test_read_with_a_bounded_age_leaves_as_one_that_any_replica_answers() -> None:
    _, sent = asking(500_000)
    assert sent == FreshRead(1, Level.LINEARIZABLE, "m", b"q", 0, 500_000)


def test_age_is_what_the_replica_says_and_the_time_since_the_question_left() -> None:
    client, _ = asking(500_000)
    answer = FreshAnswer(1, Status.DONE, 7, b"v", 300_000)
    (ended,) = client.handle(Answered(answer), 10.25, 3602.0)  # and it slept two seconds more
    assert isinstance(ended, Ended) and isinstance(ended.outcome, Done)
    assert ended.outcome.age == pytest.approx(0.3 + 0.25 + 2.0)


def test_replica_of_a_release_before_gets_a_linearizable_read_instead() -> None:
    client, sent = asking(500_000, FEATURE_AGES - 1)
    assert sent == Read(1, Level.LINEARIZABLE, "m", b"q", 0)
    (ended,) = client.handle(Answered(ReadAnswer(1, Status.DONE, 7, b"v")), 10.25, 3600.0)
    assert isinstance(ended, Ended) and isinstance(ended.outcome, Done)
    assert ended.outcome.age == pytest.approx(0.25)


def test_read_that_the_state_machine_refuses_has_failed() -> None:
    client, _ = asking(0)
    (ended,) = client.handle(Answered(FreshAnswer(1, Status.FAILED, 7, b"no", 0)), 10.25)
    assert ended == Ended(1, Failed(7, "no"))


def test_read_refused_for_its_age_is_asked_elsewhere_and_ends_with_the_reason() -> None:
    client, _ = asking(500_000)
    refusal = ReadAnswer(1, Status.REFUSED, 7, b"n1 hears no leader")
    assert client.handle(Answered(refusal), 10.1) == []
    (again,) = client.flush(client.next_deadline())
    assert isinstance(again, Transmit)
    client.handle(Answered(refusal), 10.3)
    assert client.flush(client.next_deadline()) == [Connect("b")]
    (ended,) = client.flush(FAR)[:1]
    assert ended == Ended(1, Refused("n1 hears no leader"))


def test_read_of_a_bounded_age_names_what_the_client_has_seen() -> None:
    client, _ = asking(0)
    client.handle(Answered(FreshAnswer(1, Status.DONE, 7, b"v", 0)), 10.1)
    client.read(Level.LINEARIZABLE, "m", b"q", FAR, max_age=5)
    assert client.flush(10.2) == [
        Transmit(FreshRead(2, Level.LINEARIZABLE, "m", b"q", 7, 5)),
    ]


def test_moved_client_asks_there_what_had_no_answer_and_reflects_what_another_saw() -> None:
    client, sent = asking(0)
    assert client.move("b", 10.5) == [Connect("b")]
    assert client.handle(Connected("b"), 10.6) == [Transmit(sent)]
    client.saw(9)
    assert client.seen_through == 9
