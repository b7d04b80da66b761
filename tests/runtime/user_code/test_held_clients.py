"""A leader inside a long command holds its clients for a bounded time, or until it is replaced."""

from __future__ import annotations

import pytest

from paxos.core.messages import STILL_WORKING, Redirect
from paxos.runtime.user_code import held_clients
from paxos.runtime.user_code.held_clients import HOLD_S_MAX, ROUND_INTERVAL_S, STEP_S, HeldClients


class Leader:
    def __init__(self, monkeypatch, clients=(1, 2), send_s=0.0):
        self.now, self.sent, self._send_s = 0.0, [], send_s
        monkeypatch.setattr(held_clients, "monotonic", lambda: self.now)
        self.held = HeldClients(clients, self._send)

    def _send(self, client, message):
        self.sent.append((self.now, client, message))
        self.now += self._send_s

    def block(self, seconds, replaced_after_s=float("inf")):
        started_at, self.sent = self.now, []
        while self.now < started_at + seconds:
            self.held.step(started_at, is_replaced=self.now - started_at >= replaced_after_s)
            self.now += 0.125
        return [(at - started_at, client, message) for at, client, message in self.sent]


def test_clients_are_held_from_half_a_second_until_the_limit(monkeypatch):
    leader = Leader(monkeypatch)
    assert leader.block(0.4) == []
    rounds = [n * ROUND_INTERVAL_S for n in range(1, int(HOLD_S_MAX / ROUND_INTERVAL_S))]
    assert leader.block(60) == [(at, client, STILL_WORKING) for at in rounds for client in (1, 2)]


def test_replaced_leader_redirects_its_clients_once(monkeypatch):
    leader = Leader(monkeypatch, clients=[1])
    assert leader.block(4, 0.75) == [(0.5, 1, STILL_WORKING), (0.75, 1, Redirect(0))]
    assert leader.block(0.75) == [(0.5, 1, STILL_WORKING)]


def test_many_clients_do_not_delay_the_next_announcement(monkeypatch):
    leader = Leader(monkeypatch, clients=range(100), send_s=0.005)
    leader.now = 1.0
    leader.held.step(0.0, is_replaced=False)
    assert leader.now - 1.0 == pytest.approx(STEP_S, abs=0.006)
    assert {client for _, client, _ in leader.block(HOLD_S_MAX)} == set(range(100))
