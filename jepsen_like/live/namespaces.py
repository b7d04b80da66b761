"""A test network of Linux network namespaces, with faults injected by iptables.

This alternative to the proxy requires root. It drops real packets, so TCP behaves as in a real
outage. Each node has a namespace, and a bridge joins them. All names contain the run's PID, so a
later run can find and remove the leftovers of a crashed one.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from jepsen_like.live.network import (
    NORMAL_CONDITIONS,
    CutMode,
    Endpoint,
    Link,
    LinkConditions,
    LinkCounters,
    NetworkUnsupported,
    node_endpoint,
)
from paxos.core.ids import NodeId

PORT = 7001
"""The port of every node. Each node has a separate IP address."""

REQUIRED_TOOLS = ("ip", "iptables")
_RULE_COMMENT_PATTERN = re.compile(r"/\* (\S+->\S+) (cut|loss) \*/")
_NAMESPACE_NAME_PATTERN = re.compile(r"\bjl(\d+)(?:n\d+|b)\b")


def unsupported_reason() -> str:
    """Explain why this machine cannot use network namespaces, or return "" if it can."""
    if not sys.platform.startswith("linux"):
        return "network namespaces require Linux"
    if os.geteuid() != 0:
        return "network namespaces need root"
    for tool in REQUIRED_TOOLS:
        if shutil.which(tool) is None:
            return f"the program {tool!r} is not installed"
    return ""


def remove_stale_namespaces() -> list[str]:
    """Remove the namespaces and links left by dead runs, and return their names."""
    names = _run("ip", "netns", "list") + _run("ip", "-brief", "link", "show")
    owner_pids: dict[str, int] = {
        match[0]: int(match[1]) for match in _NAMESPACE_NAME_PATTERN.finditer(names)
    }
    stale = [name for name, run in owner_pids.items() if not Path(f"/proc/{run}").exists()]
    for name in stale:
        for command in _cleanup_commands(name):
            # Deleting a namespace also deletes its link, so this command may fail.
            subprocess.run(command, check=False, capture_output=True)
    return stale


def _cleanup_commands(name: str) -> list[list[str]]:
    return [["ip", "netns", "delete", name], ["ip", "link", "delete", name]]


def _run(*command: str) -> str:
    result = subprocess.run(command, check=False, capture_output=True, text=True)
    if result.returncode:
        raise NetworkUnsupported(f"{' '.join(command)}: {result.stderr.strip()}")
    return result.stdout


class NamespaceNetwork:
    """A network with one namespace per node. Created by ``open_namespaces``.

    Args:
        nodes: The node IDs.
        run: A number that is unique among running tests.
    """

    def __init__(self, nodes: Sequence[NodeId], run: int) -> None:
        self._nodes = {node_endpoint(node): node for node in nodes}
        self._run_id = run
        self._subnet = f"10.{200 + run % 50}.{run // 50 % 256}"
        self._cut_counts: Counter[tuple[Link, CutMode]] = Counter()
        self._conditions: dict[Link, LinkConditions] = {}
        self._packet_counts: Counter[tuple[str, str]] = Counter()  # by link and fault type

    # --- lifecycle --------------------------------------------------------------------------------

    @property
    def names(self) -> list[str]:
        """The names of all namespaces and of the bridge."""
        return [
            *(self._namespace_name(node) for node in self._nodes.values()),
            f"jl{self._run_id}b",
        ]

    def cleanup_commands(self) -> list[list[str]]:
        """Return the commands that remove the network. They are safe to repeat."""
        return [command for name in self.names for command in _cleanup_commands(name)]

    def create(self) -> None:
        """Create the bridge, namespaces and links.

        Raises:
            NetworkUnsupported: The kernel lacks support, or the user lacks permission.
        """
        bridge = f"jl{self._run_id}b"
        _run("ip", "link", "add", bridge, "type", "bridge")
        _run("ip", "address", "add", f"{self._subnet}.254/24", "dev", bridge)
        _run("ip", "link", "set", bridge, "up")
        for node in self._nodes.values():
            name = self._namespace_name(node)
            _run("ip", "netns", "add", name)
            _run("ip", "link", "add", name, "type", "veth", "peer", "eth0", "netns", name)
            _run("ip", "link", "set", name, "master", bridge, "up")
            ip_command = ("ip", "-n", name)
            _run(*ip_command, "address", "add", f"{self._subnet}.{node}/24", "dev", "eth0")
            _run(*ip_command, "link", "set", "eth0", "up")
            _run(*ip_command, "link", "set", "lo", "up")
            for chain in ("INPUT", "OUTPUT"):
                # Some kernels create a chain and its counters only on first use.
                self._run_iptables(node, "-P", chain, "ACCEPT")

    def remove(self) -> None:
        """Remove the bridge, namespaces and links."""
        for command in self.cleanup_commands():
            subprocess.run(command, check=False, capture_output=True)

    # --- faults -----------------------------------------------------------------------------------

    def cut(self, links: Iterable[Link], mode: CutMode) -> None:
        """See ``Network``.

        Only nodes have a packet filter, so a link is cut at its receiver, or at its sender if the
        receiver is a client.
        """
        for link in links:
            self._cut_counts[link, mode] += 1
            if self._cut_counts[link, mode] == 1:
                self._update_filter_rule("-I", link, mode)

    def repair(self, links: Iterable[Link], mode: CutMode) -> None:
        """See ``Network``."""
        for link in links:
            if self._cut_counts[link, mode]:
                self._cut_counts[link, mode] -= 1
                if not self._cut_counts[link, mode]:
                    self._update_filter_rule("-D", link, mode)

    def set_conditions(self, links: Iterable[Link], conditions: LinkConditions) -> None:
        """See ``Network``. Only packet loss is supported; other faults require the proxy."""
        if conditions.delay_s or conditions.jitter_s or conditions.bytes_per_s:
            raise NetworkUnsupported(
                "delay and bandwidth limits need the proxy network: iptables can only drop"
                " packets, and the kernel's netem may be missing"
            )
        for link in links:
            before = self._conditions.pop(link, NORMAL_CONDITIONS)
            if before.loss:
                self._update_filter_rule("-D", link, f"loss {before.loss}")
            if conditions.loss:
                self._conditions[link] = conditions
                self._update_filter_rule("-I", link, f"loss {conditions.loss}")

    def heal(self) -> None:
        """See ``Network``."""
        for (link, mode), count in list(self._cut_counts.items()):
            self.repair([link] * count, mode)
        self.set_conditions(list(self._conditions), NORMAL_CONDITIONS)

    def counters(self, links: Iterable[Link]) -> LinkCounters:
        """See ``Network``. The unit is packets, and rejected packets count as withheld."""
        links = list(links)
        for location in {self._rule_location(link)[:2] for link in links}:
            self._collect_counters(*location)
        return LinkCounters(
            blocked_traffic=sum(self._packet_counts[str(link), "cut"] for link in links),
            degraded_traffic=sum(self._packet_counts[str(link), "loss"] for link in links),
        )

    def _update_filter_rule(self, action: str, link: Link, mode: str) -> None:
        """Insert a rule at the head of its chain, or delete it."""
        node, chain, peer = self._rule_location(link)
        if action == "-D":
            self._collect_counters(node, chain)
        address = ("-s" if chain == "INPUT" else "-d", self._address(peer))
        comment = ("-m", "comment", "--comment", f"{link} {'loss' if 'loss' in mode else 'cut'}")
        if mode == "reset":
            # Exempt RST packets, which must reach the other end.
            tcp_match_args = ("-p", "tcp", "!", "--tcp-flags", "RST", "RST")
            target = [*tcp_match_args, "-j", "REJECT", "--reject-with", "tcp-reset"]
        elif mode == "hold":
            target = ["-j", "DROP"]
        else:
            probability = mode.partition(" ")[2]
            sampling_args = ("-m", "statistic", "--mode", "random", "--probability", probability)
            target = [*sampling_args, "-j", "DROP"]
        self._run_iptables(node, action, chain, *address, *comment, *target)

    def _rule_location(self, link: Link) -> tuple[NodeId, str, Endpoint]:
        """Return the node, chain and remote party for a link's filter rule."""
        if link.to in self._nodes:
            return self._nodes[link.to], "INPUT", link.sender
        return self._nodes[link.sender], "OUTPUT", link.to

    def _run_iptables(self, node: NodeId, *arguments: str) -> str:
        return _run("ip", "netns", "exec", self._namespace_name(node), "iptables", "-w", *arguments)

    def _collect_counters(self, node: NodeId, chain: str) -> None:
        """Collect and reset the rules' packet counters, which are lost when a rule is deleted."""
        for line in self._run_iptables(node, "-nvxL", chain, "-Z").splitlines():
            comment = _RULE_COMMENT_PATTERN.search(line)
            if comment is not None:
                self._packet_counts[comment[1], comment[2]] += int(line.split()[0])

    # --- addresses --------------------------------------------------------------------------------

    def prefix(self, node: NodeId) -> Sequence[str]:
        """See ``Network``."""
        return ("ip", "netns", "exec", self._namespace_name(node))

    def address(self, dialer: Endpoint, node: NodeId) -> tuple[str, int]:
        """See ``Network``."""
        return self.listen_address(node)

    def listen_address(self, node: NodeId) -> tuple[str, int]:
        """See ``Network``."""
        return f"{self._subnet}.{node}", PORT

    def _namespace_name(self, node: NodeId) -> str:
        return f"jl{self._run_id}n{node}"

    def _address(self, endpoint: Endpoint) -> str:
        node = self._nodes.get(endpoint)
        return f"{self._subnet}.{254 if node is None else node}"


@contextmanager
def open_namespaces(nodes: Sequence[NodeId]) -> Iterator[NamespaceNetwork]:
    """Create the network for the duration of the context.

    Raises:
        NetworkUnsupported: This machine does not support it.
    """
    reason = unsupported_reason()
    if reason:
        raise NetworkUnsupported(reason)
    remove_stale_namespaces()
    network = NamespaceNetwork(nodes, os.getpid())
    try:
        network.create()
        yield network
    finally:
        network.remove()
