"""The send window, against a model of an uplink and a leader on virtual time."""

from __future__ import annotations

import math
from collections import Counter
from heapq import heappop, heappush
from itertools import count
from random import Random

import pytest

from paxos.core.client.events import (
    Answered,
    Connect,
    Connected,
    DeadlinePassed,
    Disconnected,
    Done,
    Ended,
    Refused,
    Transmit,
    Unknown,
)
from paxos.core.client.leader_probe import LEADER_PROBE
from paxos.core.client.protocol import Client
from paxos.core.client.send_window import (
    BYTES_MAX,
    COMMANDS_MIN,
    INITIAL_COMMANDS,
    SHORT_LINK_BYTES_MAX,
)
from paxos.core.client.urgency import UrgentCommand
from paxos.core.messages import STILL_WORKING, OpenSession, Overloaded, Results, SessionOpened
from tests.core.client.driver import A, B, client_with_session, done

LARGE = bytes(900_000)
SLOT_S = 0.25
"""The leader splits a Submit into slots of about this much work."""


class Model:
    """A client whose leader applies commands in order of arrival, each in ``command_s``."""

    def __init__(self, round_trip_s=0.001, command_s=0.0, megabits_per_s=math.inf):
        self.round_trip_s, self.command_s = round_trip_s, command_s
        self._bytes_per_s = megabits_per_s * 125_000
        self.client = Client([A], Random(1))
        self.now = self._uplink_free_at = self._leader_free_at = 0.0
        self._events, self._order = [], count()
        self.outcomes, self.ended_at, self.sent = {}, {}, 0
        self._repeat = {}

    def submit(self, commands, timeout_s=10.0, repeat=False):
        """Submit commands. With ``repeat``, each is submitted again whenever it ends."""
        tokens = self.client.submit("m", commands, self.now + timeout_s)
        if repeat:
            self._repeat.update({t: (c, timeout_s) for t, c in zip(tokens, commands, strict=True)})
        self._execute(self.client.flush(self.now))
        return tokens

    def run(self, duration_s):
        end = self.now + duration_s
        while True:
            arrival = self._events[0][0] if self._events else math.inf
            keepalive = math.floor(self.now) + 1.0
            due = min(arrival, self.client.next_deadline(), keepalive)
            if due > end:
                break
            self.now = due
            if due == arrival:
                event = heappop(self._events)[2]
            else:
                event = Answered(STILL_WORKING) if due == keepalive else DeadlinePassed()
            self._execute(self.client.handle(event, due))
        self.now = end

    def tally(self, since=0.0):
        return Counter(type(o) for t, o in self.outcomes.items() if self.ended_at[t] >= since)

    def _at(self, time, event):
        heappush(self._events, (time, next(self._order), event))

    def _execute(self, effects):
        for effect in effects:
            match effect:
                case Connect():
                    self._at(self.now + 2 * self.round_trip_s, Connected(A))
                case Transmit(OpenSession(nonce)):
                    self._at(self.now + self.round_trip_s, Answered(SessionOpened(nonce, 5)))
                case Transmit(submit):
                    self._apply(submit)
                case Ended(token, outcome):
                    self.outcomes[token], self.ended_at[token] = outcome, self.now
        for effect in effects:
            if isinstance(effect, Ended) and effect.token in self._repeat:
                command, timeout_s = self._repeat.pop(effect.token)
                self.submit([command], timeout_s, repeat=True)

    def _apply(self, submit):
        self.sent += len(submit.commands)
        size = sum(map(len, submit.commands))
        self._uplink_free_at = max(self._uplink_free_at, self.now) + size / self._bytes_per_s
        self._leader_free_at = max(self._leader_free_at, self._uplink_free_at)
        numbers = range(submit.first, submit.first + len(submit.commands))
        step = max(1, int(SLOT_S / max(self.command_s, 1e-9)))
        for start in range(0, len(numbers), step):
            results = tuple(map(done, numbers[start : start + step]))
            self._leader_free_at += len(results) * self.command_s
            self._at(self._leader_free_at + self.round_trip_s, Answered(Results(5, results)))

    def send_burst(self, commands):
        """Submit commands, and return how many are sent at once."""
        before = self.sent
        self.submit(commands, 1000)
        return self.sent - before


def warm(**parameters):
    """Return a model whose session is open and idle."""
    model = Model(**parameters)
    model.submit([b"warm"], 100)
    model.run(20)
    model.outcomes.clear()
    return model


def test_burst_beyond_the_timeout_is_refused_in_the_client():
    model = warm(command_s=0.003)
    model.submit([b"c"] * 4000)
    model.run(11)
    tally = model.tally()
    assert tally[Unknown] == 0
    assert tally[Done] > 3000
    assert tally[Done] + tally[Refused] == 4000
    refused = [token for token, each in model.outcomes.items() if isinstance(each, Refused)]
    assert {model.ended_at[token] for token in refused} == {30.0}
    assert "the cluster is overloaded" in model.outcomes[refused[0]].reason
    assert refused == list(range(refused[0], 4002)), "no later command was applied"


def test_command_that_expires_in_an_idle_client_reports_no_overload():
    model = warm()
    (token,) = model.submit([b"c"], timeout_s=0.0)
    assert model.outcomes[token] == Refused(
        "it was not accepted before the deadline: the timeout was too short to send it"
    )


def test_command_that_expires_behind_a_full_window_reports_the_overload():
    model = warm(command_s=0.003)
    model.submit([b"c"] * 4000)
    (token,) = model.submit([b"c"], timeout_s=0.01)
    model.run(0.02)
    assert "the cluster is overloaded" in model.outcomes[token].reason


@pytest.mark.parametrize(("command_s", "per_tick"), [(0.03, 10), (0.01, 20), (0.3, 1)])
def test_sustained_overload_keeps_the_throughput_and_has_definite_outcomes(command_s, per_tick):
    model = warm(command_s=command_s)
    for _ in range(600):
        model.submit([b"c"] * per_tick)
        model.run(0.1)
    tally = model.tally(since=50)
    assert tally[Unknown] == 0
    assert tally[Refused] > 0
    assert tally[Done] > 0.9 * 30 / command_s


def test_renewal_waits_behind_at_most_one_large_value_on_a_slow_uplink():
    model = warm(megabits_per_s=2)
    model.submit([LARGE] * 16, 100, repeat=True)
    for _ in range(8):
        started_at, [token] = model.now, model.submit([UrgentCommand(b"renew")])
        model.run(5)
        assert model.ended_at[token] - started_at < 3.7


@pytest.mark.parametrize(
    ("megabits_per_s", "round_trip_s"),
    [(2, 0.05), (20, 0.001), (20, 0.3), (100, 0.05), (100, 0.3), (1000, 0.03)],
)
@pytest.mark.parametrize("size", [50_000, len(LARGE)])
def test_bulk_writes_fill_the_link(megabits_per_s, round_trip_s, size):
    model = warm(megabits_per_s=megabits_per_s, round_trip_s=round_trip_s)
    ideal_s = 100 * len(LARGE) / (megabits_per_s * 125_000)
    tokens = model.submit([bytes(size)] * (100 * len(LARGE) // size), 1000)
    model.run(ideal_s / 0.8)
    assert model.tally() == {Done: len(tokens)}


@pytest.mark.parametrize(
    ("parameters", "limit"),
    [({"round_trip_s": 0.05}, BYTES_MAX), ({"command_s": 0.01}, SHORT_LINK_BYTES_MAX)],
)
def test_window_grows_only_to_what_fills_the_pipeline(parameters, limit):
    model = Model(**parameters)
    model.submit([LARGE] * 200)
    model.run(0.5)
    assert model.sent - len(model.outcomes) == limit // len(LARGE)


@pytest.mark.parametrize(("round_trip_s", "burst"), [(0.001, 2000), (0.05, 2000), (0.05, 8000)])
def test_cold_burst_is_sent_at_once(round_trip_s, burst):
    assert warm(round_trip_s=round_trip_s).send_burst([bytes(100)] * burst) == burst


def test_constant_latency_is_not_mistaken_for_overload():
    model = warm()
    model.round_trip_s = 1.5  # such as a slow fsync
    model.submit([b"c"] * 64, repeat=True)
    model.run(15.1)
    assert model.tally() == {Done: 640}


def overloaded():
    """Return a model whose window has just shrunk to its minimum, with nothing in flight."""
    model = warm(command_s=5)
    model.submit([b"slow"])
    model.run(5.01)
    model.command_s = 0.0
    return model


def test_window_grows_back_within_a_few_round_trips():
    model = overloaded()
    assert model.send_burst([b"c"] * 5000) == COMMANDS_MIN
    model.run(0.0035)
    assert model.tally() == {Done: 5001}


def test_window_grows_back_under_light_load():
    model = overloaded()
    model.round_trip_s = 0.1
    model.submit([b"c"], repeat=True)
    model.run(2)
    assert model.send_burst([b"c"] * 2000) == 2000


def test_window_is_reset_after_idling():
    model = overloaded()
    model.run(1)
    assert model.send_burst([b"c"] * 5000) == INITIAL_COMMANDS


def test_one_slow_command_does_not_cause_refusals():
    model = warm(command_s=8)
    model.submit([b"slow"])
    model.command_s = 0.0
    model.run(2)
    model.submit([b"c"] * 100, 7)
    model.run(10)
    assert model.tally() == {Done: 101}


def count_sent(effects):
    return sum(len(each.message.commands) for each in effects if isinstance(each, Transmit))


def test_pause_of_a_failover_does_not_shrink_the_window():
    s = client_with_session()
    s.submit(b"a")
    s.flush()
    s.now += 1.5
    s.submit(*[b"c"] * 1000)
    assert count_sent(s.flush()) == COMMANDS_MIN - 1
    s.handle(Disconnected(A))
    probe, *resent = s.handle(Connected(B))
    assert (probe, count_sent(resent)) == (Transmit(LEADER_PROBE), 1001)


def test_rejected_commands_do_not_shrink_the_window():
    """An offline edge rejects commands for the cluster, and still applies its local ones."""
    s = client_with_session()
    s.submit(*[b"remote"] * 20)
    s.flush()
    for _ in range(5):
        s.answer(Overloaded(5, 2, 500, "offline"))
        assert count_sent(s.wake()) == 20
    s.submit(b"local")
    assert count_sent(s.flush()) == 1


def test_urgent_commands_do_not_starve_a_command_larger_than_the_window():
    s = client_with_session()
    s.submit(b"a", bytes(2_000_000), UrgentCommand(b"renew"))
    assert count_sent(s.flush()) == 2
    assert count_sent(s.answer(Results(5, (done(2),)))) == 1


@pytest.mark.parametrize(("limit", "expected"), [(32, 25), (1, 1), (None, 100)])
def test_window_stays_below_the_session_limit_in_the_handshake(limit, expected):
    s = client_with_session()
    s.handle(Disconnected(A))
    s.submit(*[b"c"] * 100)
    s.flush()
    assert count_sent(s.handle(Connected(B, session_requests_max=limit))) == expected
