"""The wide-area case: three sites, with a server and a client at each.

Packets between sites are delayed. Those between a client and the server at its site are not.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.peers.etcd import Etcd
from benchmarks.peers.figures import WIDE_AREA_DELAYS_MS, WIDE_AREA_LOADS, Load, Record, SiteLoad
from benchmarks.peers.nats import Nats
from benchmarks.peers.network import Network
from benchmarks.peers.ours import Ours
from benchmarks.peers.rounds import Results, run_rounds
from benchmarks.peers.run import WARM_UPS_S, put_load
from benchmarks.peers.servers import NODES, Servers
from benchmarks.peers.zookeeper import ZooKeeper
from benchmarks.support.children import ClusterFailed, children

SETTLING_S = 1.0
"""How long a load runs before its measurement starts: 20 round trips at the longest delay."""


class OursNearby(Ours):
    """multipaxos with clients that name the replica at their site with ``near``."""

    def load(self) -> Sequence[str]:
        """Return the program that loads replicas."""
        return [*super().load(), "--near"]


SYSTEMS = {each.name: each for each in (OursNearby, Etcd, ZooKeeper, Nats)}


def put_site_load(servers: Servers, network: Network, load: SiteLoad, window_s: float) -> Results:
    """Run a load at one site, and measure its median latency."""
    leader = servers.leader()
    site = leader if load.site == "leader" else (leader + 1) % NODES
    with (
        network.clients_beside(servers.port(site)),
        servers.load(load.operation, load.in_flight, 1, site) as report,
    ):
        time.sleep(SETTLING_S)
        report()
        time.sleep(window_s)
        window = report()
    if window["p50_ms"] is None or window["failed"] or servers.leader() != leader:
        raise ClusterFailed(f"{load.row}: {window['failed']} failed, or the leader changed")
    return {load.row: window["p50_ms"]}


def measure(
    names: Sequence[str], rounds: int, window_s: float, parent: Path | None, network: Network
) -> Record:
    """Measure those of the named systems that are installed. See ``run.measure``."""

    def start_and_measure(name: str) -> Iterator[Results]:
        # The servers start with a delay, because ours judge a peer by its fastest response.
        with network.delayed(min(WIDE_AREA_DELAYS_MS)), children(name, parent) as owned:
            servers = Servers(SYSTEMS[name](owned.directory), owned)
            put_load(servers, Load("write", 256), WARM_UPS_S.get(name, window_s))
            for load in WIDE_AREA_LOADS:
                network.set_delay(load.delay_ms)
                yield put_site_load(servers, network, load, window_s)

    missing = {name: what for name in names if (what := SYSTEMS[name].missing())}
    installed = [name for name in names if name not in missing]
    record = run_rounds(installed, start_and_measure, rounds, window_s, parent)
    record["versions"] = {name: SYSTEMS[name].version() for name in installed}
    for name, what in missing.items():
        record["failures"][name] = [f"not installed: {', '.join(what)}"]
    return record
