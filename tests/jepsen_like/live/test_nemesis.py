"""The nemesis: it schedules faults, counts their effects and heals all of them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from jepsen_like.live.cluster import LiveCluster
from jepsen_like.live.fault import ActiveFault, FaultContext
from jepsen_like.live.nemesis import Nemesis
from jepsen_like.live.network import Link
from jepsen_like.report.facts import Band
from tests.jepsen_like.live.clusters import LEADER_TIMEOUT_S, run, under_load
from tests.waiting import until


@dataclass(frozen=True)
class FakeFault:
    """A fault with scripted effects."""

    effects: int
    targets_leader: bool = False
    finds_target: bool = True
    kind: str = "kill"

    async def begin(self, context: FaultContext) -> ActiveFault | None:
        if not self.finds_target:
            return None
        spell = ActiveFault(self.kind, "n1", (1,), self.targets_leader)
        context.record_injection(spell)

        async def end() -> None:
            spell.effects = self.effects
            await trio.lowlevel.checkpoint()

        spell.end = end
        return spell


def _on_virtual_time(act: Callable[[], Awaitable[None]]) -> None:
    trio.run(act, clock=MockClock(autojump_threshold=0))


def _fake_cluster() -> LiveCluster:
    return cast(LiveCluster, SimpleNamespace(network_kind="proxy", nodes=(1, 2, 3)))


def test_finished_fault_is_counted_logged_and_added_to_the_timeline() -> None:
    async def act() -> None:
        notes: list[tuple[str, Any]] = []
        nemesis = Nemesis(
            _fake_cluster(),
            ["kill", "pause"],
            1,
            in_flight=lambda: 3,
            on_event=lambda f, value: notes.append((f, value)),
        )
        await nemesis.inject(FakeFault(2, targets_leader=True), 1.5)
        assert nemesis.effects == {"kill": 2, "pause": 0}
        assert nemesis.effects_under_load == {"kill": 2, "pause": 0}
        assert nemesis.effects_on_leader == {"kill": 1, "pause": 0}
        assert nemesis.bands == [Band("kill", "n1", 0.0, 1.5, 2)]
        assert notes == [
            ("kill", {"target": "n1", "in_flight": 3}),
            ("heal-kill", {"target": "n1", "effects": 2}),
        ]

    _on_virtual_time(act)


def test_fault_without_effect_is_on_the_timeline_but_not_counted() -> None:
    async def act() -> None:
        nemesis = Nemesis(_fake_cluster(), ["kill"], 1, in_flight=lambda: 3)
        await nemesis.inject(FakeFault(0, targets_leader=True), 1.0)
        assert await nemesis.inject(FakeFault(1, finds_target=False), 1.0) is None
        assert (
            nemesis.effects
            == nemesis.effects_under_load
            == nemesis.effects_on_leader
            == {"kill": 0}
        )
        assert [band.effects for band in nemesis.bands] == [0]

    _on_virtual_time(act)


def test_fault_on_an_idle_cluster_is_not_counted_as_under_load() -> None:
    async def act() -> None:
        nemesis = Nemesis(_fake_cluster(), ["kill"], 1, in_flight=lambda: 0)
        await nemesis.inject(FakeFault(1), 1.0)
        assert nemesis.effects == {"kill": 1}
        assert nemesis.effects_under_load == {"kill": 0}
        assert nemesis.effects_on_leader == {"kill": 0}

    _on_virtual_time(act)


def test_long_running_fault_extends_its_interval_and_reports_its_counts() -> None:
    async def act() -> None:
        notes: list[tuple[str, Any]] = []
        nemesis = Nemesis(
            _fake_cluster(), ["kill"], 1, on_event=lambda f, value: notes.append((f, value))
        )

        class Long(FakeFault):
            async def begin(self, context: FaultContext) -> ActiveFault | None:
                spell = await super().begin(context)
                assert spell is not None

                async def during() -> None:
                    with trio.move_on_after(2.0):
                        await trio.sleep_forever()
                    spell.counts["seen"] += 1

                spell.follow_up = during
                return spell

        await nemesis.inject(Long(3), 1.0)
        assert nemesis.bands == [Band("kill", "n1", 0.0, 3.0, 3)]
        assert nemesis.details == {"kill": {"seen": 1}}
        assert notes[-1] == ("heal-kill", {"target": "n1", "effects": 3, "seen": 1})

    _on_virtual_time(act)


class FakeInfrastructure:
    """Fake processes and a fake network, which only record calls."""

    running: tuple[int, ...] = ()

    def __init__(self, told: list[str]) -> None:
        self._told = told

    def heal(self) -> None:
        self._told.append("links")

    async def start_all(self, nodes: Iterable[int]) -> None:
        self._told.append(f"start {sorted(nodes)}")


def test_heal_all_defers_faults_whose_repair_needs_a_healthy_cluster() -> None:
    async def act() -> None:
        told: list[str] = []
        cluster = _fake_cluster()
        rest = FakeInfrastructure(told)

        async def wait_for_leader(_: float) -> int:
            return 2

        vars(cluster).update(processes=rest, network=rest, wait_for_leader=wait_for_leader)
        nemesis = Nemesis(cluster, ["kill"], 1)

        class Lasting(FakeFault):
            async def begin(self, context: FaultContext) -> ActiveFault | None:
                spell = await super().begin(context)
                assert spell is not None
                spell.must_heal_last = self.targets_leader
                spell.reserved_nodes = (1,) if self.targets_leader else ()
                context.reservations.update(spell.reserved_nodes)

                async def end() -> None:
                    told.append(f"end of {self.effects}")

                spell.end, spell.follow_up = end, trio.sleep_forever
                return spell

        with trio.move_on_after(1.0):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(nemesis.inject, Lasting(1, targets_leader=True), 0.0)
                nursery.start_soon(nemesis.inject, Lasting(2), 0.0)
        assert await nemesis.heal_all() == 2
        assert told == ["end of 2", "links", "start [2, 3]", "end of 1"]

    _on_virtual_time(act)


def test_nemesis_rejects_an_unknown_fault() -> None:
    async def act() -> None:
        with pytest.raises(ValueError, match="unknown fault 'lightning'"):
            Nemesis(_fake_cluster(), ["lightning"], 1)

    _on_virtual_time(act)


@pytest.mark.slow
def test_random_faults_under_load_take_effect_and_heal(tmp_path: Path) -> None:
    kinds = ["kill", "pause", "partition"]

    async def act(cluster: LiveCluster) -> None:
        async with under_load(cluster) as load:
            nemesis = Nemesis(cluster, kinds, 1, in_flight=lambda: load.in_flight)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(nemesis.run)
                while not (all(nemesis.effects.values()) and nemesis.effects_on_leader["kill"]):
                    await load.wait_progress()
                nursery.cancel_scope.cancel()
            await nemesis.heal_all(LEADER_TIMEOUT_S)
            assert cluster.processes.running == cluster.nodes
            assert cluster.unexpected_exits == {}
            assert all(nemesis.effects_under_load[kind] for kind in kinds)
            assert sum(band.effects for band in nemesis.bands) == nemesis.effects.total()
            await load.wait_progress(10)
        await cluster.wait_for_convergence(LEADER_TIMEOUT_S)

    run(tmp_path, act)


@pytest.mark.slow
def test_heal_all_after_simultaneous_faults_restores_a_leader(tmp_path: Path) -> None:
    async def act(cluster: LiveCluster) -> None:
        nemesis = Nemesis(cluster, ["kill"], 1)
        await cluster.processes.kill(1)
        await cluster.processes.pause(2)
        cluster.network.cut([Link("n2", "n1")], "hold")
        assert await nemesis.heal_all(LEADER_TIMEOUT_S) in cluster.nodes
        assert cluster.processes.running == cluster.nodes
        await cluster.wait_for_convergence(LEADER_TIMEOUT_S)

    run(tmp_path, act, replicas=2)


@pytest.mark.slow
def test_unexpected_node_exit_is_reported_with_its_last_output(tmp_path: Path) -> None:
    async def act(cluster: LiveCluster) -> None:
        nemesis = Nemesis(cluster, ["kill"], 1)
        assert cluster.unexpected_exits == {}
        async with under_load(cluster):
            await cluster.processes.send_request(1, {"sync_fails": True})
            await until(lambda: cluster.unexpected_exits, "the exit is noticed")
        text = cluster.unexpected_exits[1]
        assert text.startswith("node 1 exited unexpectedly with status 1")
        assert "StorageFailed" in text
        await nemesis.heal_all(LEADER_TIMEOUT_S)
        assert list(cluster.unexpected_exits) == [1]
        assert cluster.processes.running == cluster.nodes

    run(tmp_path, act, program="node", replicas=1)
