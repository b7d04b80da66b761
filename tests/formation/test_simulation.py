"""The formation simulator. Its mutants are ``tests/mutants/p*.toml``."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest
from click.testing import CliRunner

from jepsen_like.cli.simulate import simulate_command
from jepsen_like.formation_sim.disk import Disk
from jepsen_like.formation_sim.host import Host
from jepsen_like.formation_sim.operator import Operator
from jepsen_like.formation_sim.simulation import simulate
from jepsen_like.formation_sim.world import World
from jepsen_like.outcome import Violation
from paxos.formation.placement import Placement
from paxos.formation.steps import Open

NEW_URL = "tcp://x:7001"


def run_rounds(world: World, count: int = 15) -> None:
    """Let every host act, and deliver every message. The world checks its invariants meanwhile."""
    for _ in range(count):
        world.tick(2.0)
        for host in world.hosts:
            world.run(host)
        while world.probes:
            world.deliver(world.probes[0])
        while world.proposals:
            world.propose(*world.proposals.pop(0))
        for name in world.clusters:
            world.write(name)


def run_until(world: World, condition: Callable[[], object]) -> None:
    while not condition():
        assert world.time_s < 300, [host.message for host in world.hosts]
        run_rounds(world, 1)


def form_cluster(size: int = 3, *, lost_disks: int = 0) -> tuple[World, str]:
    """Return a world with a running cluster, and that cluster's ID."""
    world = World(Random(0), None)
    world.invariants.new_node_ids_max = lost_disks
    world.add_hosts(size)
    run_rounds(world)
    (name,) = world.clusters
    return world, name


def heal(world: World, name: str) -> None:
    """Follow the printed advice. The members must then be exactly the hosts, and all must run."""
    operator = Operator(world)
    for _ in range(4):
        for host in world.hosts:
            operator.follow_advice(host, name)
        operator.remove_lost_members(name)
        run_rounds(world)
    members = world.clusters[name].latest.members
    assert sorted(each.url for each in members) == sorted(map(str, world.hosts))
    assert {each.voter for each in members} == set(world.running(name))


def start_a_copy() -> tuple[World, Host, Host]:
    """Form a cluster, and return it with node 2's host and a host that waits on a copy of it."""
    world, _ = form_cluster()
    _, original, other = world.hosts
    other.restart(disk=original.disk.copy())
    world.run(other)
    return world, original, other


@pytest.mark.parametrize("seed", [10094, 20116])
def test_seeds_of_a_prompt_promotion_and_of_a_copy_that_lists_only_itself(seed: int) -> None:
    outcome = simulate(seed)
    assert not outcome.name, outcome.text


def test_file_copy_at_its_original_url_replaces_itself() -> None:
    world, _ = form_cluster(lost_disks=1)
    original = world.hosts[1]
    original.restart(disk=original.disk.copy())
    run_rounds(world)
    assert list(original.disk.logs) == ["node-2.old", "node-4"]
    assert original.process
    assert original.process.voter.node == 4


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


def test_copy_that_brings_a_misplaced_log_home_keeps_its_node_id() -> None:
    world, name = form_cluster(lost_disks=2)
    _, home, other = world.hosts
    operator = Operator(world)
    operator._swap(home, other)
    run_rounds(world, 1)
    operator._copy_over(source=other, target=home)
    run_rounds(world)
    assert home.process
    assert home.process.voter.node == 2
    heal(world, name)


def test_node_without_a_quorum_names_the_cluster_of_a_listed_peer_that_is_no_member() -> None:
    world, _ = form_cluster()
    survivor = world.hosts[0]
    world.hosts[1:] = [Host(Placement(NEW_URL, (NEW_URL,)), Disk())]
    run_rounds(world)
    _, kept = world.clusters
    survivor.disk.logs = {}  # a node with an open log would report a conflict instead
    survivor.restart(Placement(str(survivor), (str(survivor), NEW_URL)))
    run_rounds(world)
    assert f"cluster {kept} at {NEW_URL} is the one to keep" in survivor.message
    heal(world, kept)


def test_running_successor_notices_that_the_log_of_a_needed_voter_is_back() -> None:
    world, name = form_cluster(lost_disks=3)
    _, host, other = world.hosts
    logs, host.disk.logs = host.disk.logs, {}
    host.restart()
    run_until(world, lambda: host.process and host.process.log)
    other.restart(disk=Disk())  # before the successor has a vote, so the quorum is lost
    run_rounds(world)
    host.disk.logs |= logs
    run_rounds(world)
    assert "move data/node-4 away" in host.message
    heal(world, name)


@pytest.mark.parametrize("is_moving", [True, False], ids=["while it moves", "before it moves"])
def test_replaced_node_at_a_new_url_exits_and_joins_once_it_is_emptied(is_moving: bool) -> None:
    world, name = form_cluster(lost_disks=1)
    first, host, last = world.hosts
    moved = Host(Placement(NEW_URL, (str(first), str(last), NEW_URL)), host.disk)
    host.restart(disk=Disk())
    run_until(world, lambda: world.hits["take over the"])
    if not is_moving:
        run_rounds(world)
    assert (2 in world.clusters[name].latest.nodes) is is_moving
    world.hosts[1] = moved
    run_rounds(world)
    Operator(world).follow_advice(moved, name)
    run_rounds(world)
    assert moved.process
    assert moved.process.has_exited, moved.message
    heal(world, name)


def test_three_strays_that_join_a_cluster_of_one_get_one_id_each_and_no_vote(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, name = form_cluster(1)
    operator = Operator(world)
    with monkeypatch.context() as patch:
        patch.setattr(world.rng, "choice", max)  # as many strays as possible
        patch.setattr(world.rng, "random", lambda: 0.9)  # none of them lists itself
        operator.make_mistake("stray")
    run_rounds(world, 25)
    latest = world.clusters[name].latest
    assert (latest.nodes, len(latest.voters)) == ((1, 2, 3, 4), 1)
    operator.correct_mistakes()
    heal(world, name)


@pytest.mark.slow
def test_same_seed_gives_the_same_trace() -> None:
    for seed in range(5):
        first: list[str] = []
        second: list[str] = []
        assert simulate(seed, first.append) == simulate(seed, second.append)
        assert first == second


def test_operator_ignores_the_advice_of_a_file_copy_that_has_replaced_itself() -> None:
    outcome = simulate(1923)
    assert not outcome.name
    assert outcome.hits["replaced"]


@pytest.mark.nightly
def test_seed_sweep_reaches_full_coverage_without_a_violation(first_seed: int) -> None:
    seeds = f"{first_seed}:{first_seed + 3000}"
    arguments = ["--profile", "formation", "--jobs", "1", "--seeds", seeds]
    done = CliRunner(catch_exceptions=False).invoke(
        simulate_command, arguments, standalone_mode=False
    )
    assert done.return_value == 0, done.output
