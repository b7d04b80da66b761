"""Bounded-staleness reads in the sans-I/O client."""

from __future__ import annotations

import random

import pytest

from paxos.core.client.events import (
    Answered,
    Connect,
    Connected,
    Done,
    Ended,
    Failed,
    Refused,
    Transmit,
)
from paxos.core.client.protocol import Client
from paxos.core.messages import FreshAnswer, FreshRead, Level, ReadAnswer, Status

FAR_DEADLINE = 1e9


def client_with_pending_read(
    max_age: int, level: Level = Level.LINEARIZABLE
) -> tuple[Client, object]:
    """Return a client and the read that it sent at second 10, after an hour of suspend."""
    client = Client(["a", "b"], random.Random(1))
    client.read(level, "m", b"q", FAR_DEADLINE, max_age=max_age)
    assert client.flush(9.0) == [Connect("a")]
    (sent,) = client.handle(Connected("a"), 10.0, 3600.0)
    assert isinstance(sent, Transmit)
    return client, sent.message


def test_read_with_max_age_is_sent_as_a_follower_read() -> None:
    _, sent = client_with_pending_read(500_000)
    assert sent == FreshRead(1, Level.LINEARIZABLE, "m", b"q", 0, 500_000)


def test_reported_age_includes_round_trip_and_suspend_time() -> None:
    client, _ = client_with_pending_read(500_000)
    answer = FreshAnswer(1, Status.DONE, 7, b"v", 300_000)
    (ended,) = client.handle(Answered(answer), 10.25, 3602.0)  # and it slept two seconds more
    assert isinstance(ended, Ended) and isinstance(ended.outcome, Done)
    assert ended.outcome.age == pytest.approx(0.3 + 0.25 + 2.0)


def test_read_rejected_by_the_state_machine_has_failed_outcome() -> None:
    client, _ = client_with_pending_read(0)
    (ended,) = client.handle(Answered(FreshAnswer(1, Status.FAILED, 7, b"no", 0)), 10.25)
    assert ended == Ended(1, Failed(7, "no"))


def test_read_refused_as_stale_fails_over_and_finally_reports_the_reason() -> None:
    client, _ = client_with_pending_read(500_000)
    refusal = ReadAnswer(1, Status.REFUSED, 7, b"n1 hears no leader")
    assert client.handle(Answered(refusal), 10.1) == []
    (again,) = client.flush(client.next_deadline())
    assert isinstance(again, Transmit)
    client.handle(Answered(refusal), 10.3)
    assert client.flush(client.next_deadline()) == [Connect("b")]
    (ended,) = client.flush(FAR_DEADLINE)[:1]
    assert ended == Ended(1, Refused("n1 hears no leader"))


def test_bounded_staleness_read_carries_the_last_seen_slot() -> None:
    client, _ = client_with_pending_read(0)
    client.handle(Answered(FreshAnswer(1, Status.DONE, 7, b"v", 0)), 10.1)
    client.read(Level.LINEARIZABLE, "m", b"q", FAR_DEADLINE, max_age=5)
    assert client.flush(10.2) == [
        Transmit(FreshRead(2, Level.LINEARIZABLE, "m", b"q", 7, 5)),
    ]


def test_client_resends_reads_on_endpoint_switch_and_tracks_observed_slots() -> None:
    client, sent = client_with_pending_read(0)
    assert client.switch_endpoint("b", 10.5) == [Connect("b")]
    assert client.handle(Connected("b"), 10.6) == [Transmit(sent)]
    client.observe_slot(9)
    assert client.seen_through == 9
