"""Events of membership, and crashes and restarts of hosts."""

from __future__ import annotations

import signal

from jepsen_like.life.chain import CLUSTER, Chain
from jepsen_like.life.progress import expect_failed_check, settle
from jepsen_like.life.world import World


def replace_host(world: World) -> None:
    """Replace the oldest host with a new one, which then leads."""
    chain = world.chain
    _replace_oldest(chain)
    _deploy_peer_list(chain)
    _lead_from_newest(chain)


def move_hosts(world: World) -> None:
    """Replace every host, and reboot the sites, whose settings name only the old ones."""
    chain = world.chain
    for _ in range(len(chain.hosts)):
        _replace_oldest(chain)
        world.traffic.sell("kiosk")  # behind a relay, an idle edge could miss so quick a move
    _deploy_peer_list(chain)
    if chain.is_upgraded:
        settle(world)
    for site in chain.offline_sites:  # it had no way to learn of the new hosts
        chain.upstreams[site] = chain.peers
    for site in chain.online_sites:
        chain.reboot_site(site)


def change_address(world: World) -> None:
    """Move a data directory to another URL."""
    chain = world.chain
    old, new = chain.hosts[0], chain.new_name("host")
    node = chain.node_id(old)
    chain.stop(old)
    chain.data(old).rename(chain.data(new))
    chain.hosts = [*chain.hosts[1:], new]
    chain.launch_host(new)
    config = chain.data(new) / "cluster.toml"
    chain.run("member", "update", node, "--url", chain.url(new), "--config", config)
    chain.wait_until_ready(new)
    wait_for_voters(chain)
    _deploy_peer_list(chain)
    _lead_from_newest(chain)


def wipe_disk(world: World) -> None:
    """Lose one host's disk, so that its node replaces itself."""
    chain = world.chain
    chain.wipe(host := world.rng.choice(chain.hosts))
    chain.start_hosts(host)
    wait_for_voters(chain)


def grow(world: World) -> None:
    """Add two hosts, one of which then leads."""
    chain = world.chain
    chain.hosts += chain.new_name("host"), chain.new_name("host")
    chain.start_hosts(*chain.hosts[-2:])
    wait_for_voters(chain)
    _lead_from_newest(chain)


def shrink(world: World) -> None:
    """Remove the two oldest hosts."""
    for _ in range(2):
        _remove_oldest(world.chain)
    _deploy_peer_list(world.chain)


def kill_leader(world: World) -> None:
    """Kill the leader, and start it again once the check has named it."""
    chain = world.chain
    _lead_from_newest(chain)
    node = chain.node_id(host := chain.hosts[-1])
    chain.kill(host)
    expect_failed_check(world, CLUSTER, rf"(node|voter) {node}\b")
    chain.start_hosts(host)


def kill_all(world: World) -> None:
    """Kill all hosts and the worker at once."""
    chain = world.chain
    chain.kill(*chain.hosts)
    chain.restart_worker()
    chain.start_hosts(*chain.hosts)


def hand_over(world: World) -> None:
    """Kill and replace, in turn, each of the processes that share a replica."""
    chain = world.chain
    chain.restart_hosts(host := chain.hosts[0])  # a new process must have the others' settings
    for process in list(chain.processes[host]):
        chain.processes[host].remove(process)
        process.poll(None, signal.SIGKILL)
        if chain.processes[host]:
            chain.wait_until_healthy()
        chain.start_hosts(host)


def tune(world: World) -> None:
    """Deploy tuning variables that make snapshots and log compaction frequent."""
    chain, slots = world.chain, world.rng.randrange(200, 1000)
    chain.tuning |= {"PAXOS_SNAPSHOT_ENTRIES": str(slots), "PAXOS_KEPT_ENTRIES": str(slots // 4)}
    chain.tuning["PAXOS_SYNC"] = world.rng.choice(["inline", "thread"])
    chain.restart_hosts(*chain.hosts)
    report = chain.attempt("doctor").stdout
    if chain.is_upgraded and f"snapshot_entries = {slots}" not in report:
        world.report("a tuning variable has no effect", report)


def wait_for_voters(chain: Chain) -> None:
    """Wait until the hosts are the voters, and there is no other member."""

    def find_problem() -> object:
        members = (chain.status()["configuration"] or {}).get("members", ())
        found = {(member["url"], member["part"]) for member in members}
        return found ^ {(chain.url(host), "voter") for host in chain.hosts}

    chain.wait("the members differ from the peer list", find_problem)


def _replace_oldest(chain: Chain) -> None:
    chain.hosts.append(host := chain.new_name("host"))
    chain.start_hosts(host)
    chain.run("member", "promote", chain.node_id(host))
    _remove_oldest(chain)


def _remove_oldest(chain: Chain) -> None:
    chain.run("member", "remove", chain.node_id(chain.hosts[0]))
    chain.wipe(chain.hosts.pop(0))


def _deploy_peer_list(chain: Chain) -> None:
    # The check cannot pace this deployment, because it may fail until every list is right.
    for host in chain.hosts:
        chain.stop(host)
        chain.start_hosts(host)


def _lead_from_newest(chain: Chain) -> None:
    chain.wait_until_healthy()
    chain.run("transfer-leader", "--to", chain.node_id(chain.hosts[-1]))
