"""Replicated time across failovers and restarts: it never outruns real time, and loses little."""

from __future__ import annotations

import pytest

from paxos.core.consensus.replicated_clock import (
    CHECKPOINT_INTERVAL_US,
    TIMER_CHECKPOINT_INTERVAL_US,
)
from paxos.core.ids import Instant
from paxos.core.messages import Accept, OpenSession
from paxos.core.state_machine import Stamp
from paxos.testing.stepped import SteppedCluster
from statemachines.edge_config.lease_requests import grant_command
from statemachines.edge_config.machine import EdgeConfig

S = 1_000_000


class Cluster(SteppedCluster):
    wall_error = 0

    def _set_clock(self, monotonic: float) -> None:
        self.now = Instant(monotonic, 10**15 + int(monotonic * S) + self.wall_error)

    def leader(self) -> int:
        self.run(4, step=0.05)
        (leader,) = self.leaders()
        return leader

    def write(self) -> tuple[int, int]:
        """Wait for a leader, and return the time and calendar of a new batch."""
        leader = self.leader()
        self.open_session(leader, 1)
        return self.replicas[leader].executor.moment

    def restart(self, down_s: float = 0.0) -> None:
        for node in self.identity:
            self.stop(node)
        self.advance(down_s)
        for node in self.identity:
            self.start(node)


@pytest.mark.parametrize("error", [-3600 * S, 3600 * S])
def test_wall_clocks_that_jump_before_a_failover_do_not_change_elapsed_time(error: int) -> None:
    cluster = Cluster()
    before, _ = cluster.write()
    cluster.stop(cluster.leader())
    cluster.wall_error = error
    after, calendar = cluster.write()
    assert after - before == pytest.approx(8 * S, abs=0.2 * S)
    assert calendar == pytest.approx(cluster.now.wall, abs=0.1 * S)


def test_full_cluster_outage_advances_only_calendar_time() -> None:
    cluster = Cluster()
    before, _ = cluster.write()
    cluster.restart(3600)
    after, calendar = cluster.write()
    assert 0 < after - before < 5 * S
    assert calendar == pytest.approx(cluster.now.wall, abs=0.1 * S)


def store_with_a_timer() -> EdgeConfig:
    store = EdgeConfig()
    store.apply(grant_command(3600), Stamp(0, 0, 10**15, 10**15))
    return store


@pytest.mark.parametrize(
    ("machine", "interval"),
    [(EdgeConfig, CHECKPOINT_INTERVAL_US), (store_with_a_timer, TIMER_CHECKPOINT_INTERVAL_US)],
)
def test_idle_time_up_to_the_last_checkpoint_survives_a_restart(
    machine: type[EdgeConfig], interval: int
) -> None:
    cluster = Cluster((1,), machines=lambda: {"config": machine()})
    before, _ = cluster.write()
    slot = cluster.replicas[1].executor.applied_through
    cluster.run(2.5 * interval / S, step=0.1)
    assert cluster.replicas[1].executor.applied_through == slot + 2
    cluster.restart()
    assert cluster.write()[0] - before > 2 * interval


def test_stale_batch_of_a_deposed_leader_does_not_advance_the_clock() -> None:
    cluster = Cluster()
    cluster.write()
    cluster.run(40, step=0.1)
    deposed = cluster.leader()
    for client in (2, 3):  # two batches that only this leader accepts
        cluster.submit(deposed, client, OpenSession(client))
    cluster.messages.clear()
    cluster.restart()  # the others forget the idle time
    cluster.stop(deposed)
    granted, _ = cluster.write()  # replaces the first of the two batches
    cluster.stop(cluster.leader())
    cluster.start(deposed)
    executor = cluster.replicas[cluster.leader()].executor
    assert executor.applied_through == 3
    assert executor.time == granted + 1
    assert 4 * S < cluster.write()[0] - granted < 9 * S


def test_timestamps_are_chained_only_for_pipelined_batches() -> None:
    cluster = Cluster()
    leader = cluster.leader()
    for client in (2, 3):
        cluster.submit(leader, client, OpenSession(client))
    values = {m.slot: m.value for _, _, m in cluster.messages if isinstance(m, Accept)}
    assert values[1].follows is None
    assert values[2].follows == values[1].stamp


class Alarm(EdgeConfig):
    """Fires at a calendar date, from which it derives its timer."""

    has_calendar_timers = True
    date, offset, rang_at = 10**15 + 3660 * S, 0, 0

    def due(self) -> int | None:
        return None if self.rang_at else self.date - self.offset

    def pass_time(self, at: Stamp) -> None:
        self.offset = at.calendar - at.time
        if at.calendar >= self.date:
            self.rang_at = at.calendar


def test_timer_for_a_date_fires_on_time_after_an_outage() -> None:
    alarms: list[Alarm] = []

    def machines() -> dict[str, Alarm]:
        alarms.append(Alarm())
        return {"alarm": alarms[-1]}

    cluster = Cluster((1,), machines=machines)
    cluster.write()
    cluster.restart(3600)
    cluster.run(70, step=0.1)
    assert alarms[-1].rang_at == pytest.approx(Alarm.date, abs=0.2 * S)
