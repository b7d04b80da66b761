"""The formation simulator. Its mutants are ``tests/mutants/p*.toml``."""

from __future__ import annotations

from random import Random

import pytest
from click.testing import CliRunner

from jepsen_like.cli.simulate import simulate_command
from jepsen_like.formation_sim.host import Host
from jepsen_like.formation_sim.simulation import simulate
from jepsen_like.formation_sim.world import World
from jepsen_like.outcome import Violation
from paxos.formation.steps import Open


def start_a_copy() -> tuple[World, Host, Host]:
    """Form a cluster, and return it with node 2's host and a host that waits on a copy of it."""
    world = World(Random(0), None)
    world.add_hosts(3)
    for _ in range(15):
        world.tick(2.0)
        for host in world.hosts:
            world.run(host)
        while world.probes:
            world.deliver(world.probes[0])
    _, original, other = world.hosts
    other.restart(disk=original.disk.copy())
    world.run(other)
    return world, original, other


def test_copy_at_its_original_url_is_replaced_as_a_rollback() -> None:
    world, original, other = start_a_copy()
    # Formation has nothing to tell the two apart by.
    assert other.disk.texts == original.disk.texts
    assert other.disk.logs["node-2"].texts == original.disk.logs["node-2"].texts
    original.restart(disk=other.disk)
    world.run(original)
    assert list(original.disk.logs) == ["node-2.old"]
    assert original.process
    assert original.process.directory.me.is_successor


@pytest.mark.parametrize("is_marked", [False, True], ids=["at another URL", "marked, at home"])
def test_opening_a_recognizable_copy_is_a_violation(is_marked: bool) -> None:
    world, original, host = start_a_copy()
    if is_marked:
        assert host.process
        host.process.directory.mark_as_copy(original.placement.url)
        original.restart(disk=host.disk)
        host = original
        world.run(host)
    assert host.process
    assert host.process.log is None
    host.process.execute(Open(is_moving=False), world.time_s)  # as faulty rules would decide
    with pytest.raises(Violation, match="runs on a copy"):
        world.invariants.on_start(host)


@pytest.mark.slow
def test_same_seed_gives_the_same_trace() -> None:
    for seed in range(5):
        first: list[str] = []
        second: list[str] = []
        assert simulate(seed, first.append) == simulate(seed, second.append)
        assert first == second


@pytest.mark.nightly
def test_seed_sweep_reaches_full_coverage_without_a_violation(first_seed: int) -> None:
    seeds = f"{first_seed}:{first_seed + 3000}"
    arguments = ["--profile", "formation", "--jobs", "1", "--seeds", seeds]
    done = CliRunner().invoke(simulate_command, arguments, standalone_mode=False)
    assert done.return_value == 0, done.output


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(3049, id="a listed peer that is no member is in the cluster to keep"),
        pytest.param(4095, id="a voter's log comes back while its successor runs"),
        pytest.param(950538748, id="a node is replaced while it moves"),
        pytest.param(950538921, id="the disk of a replaced node comes back at a new URL"),
        pytest.param(950539221, id="three strays join a cluster of one"),
        pytest.param(950540056, id="a copy brings a misplaced log home"),
        pytest.param(895503685, id="a swap rolls a directory back to its copy"),
    ],
)
def test_printed_advice_heals_a_rare_state(seed: int) -> None:
    arguments = ["--profile", "formation", "--jobs", "1", "--seeds", f"{seed}:{seed + 1}"]
    done = CliRunner().invoke(simulate_command, arguments, standalone_mode=False)
    assert done.return_value == 0, done.output
