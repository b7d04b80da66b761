"""Three hosts in network namespaces, whose links the kernel limits.

All connections from one host to another share one limit, as on a real link. A limit for each
connection would favor a system that opens several. The benchmark's own process is on none of the
hosts, and its connections are not limited.

``python -m benchmarks.overload.links`` checks whether this machine supports it.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count

from benchmarks.embedded import NODES
from benchmarks.peers.network import CLONE_NEWNS, enter_namespaces
from benchmarks.support.children import ClusterFailed
from jepsen_like.live.namespaces import NamespaceNetwork
from jepsen_like.live.network import NetworkUnsupported

QUEUE_S = 0.1
"""How much traffic a link queues before it drops packets."""

_network_numbers = count()


def isolate() -> None:
    """Move this process to namespaces that have no route out, and that end with it."""
    enter_namespaces(CLONE_NEWNS)
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    os.environ["no_proxy"] = os.environ["NO_PROXY"] = "*"  # the hosts are not on loopback
    os.environ["PAXOS_PLAINTEXT"] = "1"
    _run("ip", "link", "set", "lo", "up")
    _run("mount", "-t", "tmpfs", "none", "/run")  # where ``ip netns`` keeps its names


class Hosts:
    """The hosts of one cluster, by node ID. Call ``isolate`` first."""

    def __init__(self) -> None:
        self._network = NamespaceNetwork(NODES, next(_network_numbers))
        self._network.create()
        self.addresses = {node: self._network.listen_address(node)[0] for node in NODES}

    def command(self, node: int, *command: str) -> list[str]:
        """Return a command line that runs on a host."""
        return [*self._network.prefix(node), *command]

    @contextmanager
    def limited(
        self, mbit_per_s: float, is_limited: Callable[[int, int], bool] = lambda *_: True
    ) -> Iterator[None]:
        """Limit links inside the context. ``is_limited`` selects them by sender and receiver."""
        rate = f"{mbit_per_s}mbit"
        # The bucket holds 10 ms of traffic, because timers are late on a busy machine.
        bucket = f"burst {max(3000, round(mbit_per_s * 1250))}"
        for node in NODES:
            commands = ["qdisc add dev eth0 root handle 1: htb"]
            for peer in (each for each in NODES if each != node and is_limited(node, each)):
                # The class only separates the peers. Unlike htb, tbf splits offloaded segments.
                commands += [
                    f"class add dev eth0 parent 1: classid 1:{peer} htb rate 10gbit quantum 65536",
                    f"qdisc add dev eth0 parent 1:{peer} tbf rate {rate} {bucket}"
                    f" latency {QUEUE_S}s",
                    "filter add dev eth0 parent 1: protocol ip u32"
                    f" match ip dst {self.addresses[peer]} flowid 1:{peer}",
                ]
            _run(*self.command(node, "tc", "-batch", "-"), stdin="\n".join(commands))
        try:
            yield
        finally:
            for node in NODES:
                _run(*self.command(node, "tc", "qdisc", "delete", "dev", "eth0", "root"))


def _run(*command: str, stdin: str = "") -> None:
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise ClusterFailed(f"{' '.join(command)}: {result.stderr.strip()}")


if __name__ == "__main__":
    try:
        isolate()
        with Hosts().limited(1):
            pass
    except (OSError, ClusterFailed, NetworkUnsupported) as error:
        sys.exit(str(error))
