"""Partitions that begin at an exact step of a membership change, which random ones would miss."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from jepsen_like.node_sim.hosts import Host
from jepsen_like.node_sim.nodes.audit import DiskAudit
from jepsen_like.node_sim.nodes.context import PlannedRun
from jepsen_like.node_sim.nodes.hosts import Hosts
from jepsen_like.world.network import Outage
from paxos.core.config import Configuration

INTERRUPTION_S = 1.5
"""Long enough for the other voters to elect a leader, and for a removed node to poll them."""

SUCCESSOR_STALL_S = 0.35
"""Long enough for clients to find a new leader, and too short for another election."""


class Interruptions:
    """Cuts off the leader of a change, and checks disaster recovery before it returns."""

    def __init__(self, context: PlannedRun, hosts: Hosts, audit: DiskAudit) -> None:
        self._context, self._hosts, self._audit = context, hosts, audit

    def at_decision(self, configuration: Configuration) -> None:
        """Isolate the first node that knows the change to be decided.

        It has accepted no-ops up to the new configuration's first slot. Its successor is delayed,
        so that it puts writes into those slots.
        """

        def on_send(host: Host) -> None:
            if host.knows(configuration):
                self._cut_off(host, "cut off in a change", lambda *link: host.name in link)
                self._hosts.on_send = partial(self._stall_successor, host)

        self._hosts.on_send = on_send

    def before_settling(self, configuration: Configuration) -> None:
        """Cut the first node at which the change takes effect off from the other members.

        The removed nodes and the operator still reach it, and must not be told that it is settled.
        The removed nodes are on its side of the partition, or they would pass on the decisions.
        """

        def on_send(host: Host) -> None:
            if host.knows(configuration) and _is_in_effect(host):
                members = {f"node-{node}" for node in configuration.nodes} - {host.name}
                side = {each.name for each in self._hosts.active} - members
                self._cut_off(
                    host,
                    "cut off before settling",
                    lambda *link: not side.isdisjoint(link) and not members.isdisjoint(link),
                )

        self._hosts.on_send = on_send

    def _cut_off(self, host: Host, event: str, affects: Callable[[str, str], bool]) -> None:
        self._context.record(host.name, event)
        self._context.timers.call_later(INTERRUPTION_S, self._audit.check_recovery)
        self._begin(Outage(affects, resets=True), INTERRUPTION_S)

    def _stall_successor(self, former: Host, host: Host) -> None:
        if host is not former and host.is_leader:
            peers = {each.name for each in self._hosts.active}
            self._begin(
                Outage(lambda *link: link[0] in peers and link[1] == host.name), SUCCESSOR_STALL_S
            )

    def _begin(self, outage: Outage, seconds: float) -> None:
        self._hosts.on_send = lambda _: None
        self._context.network.begin(outage)
        self._context.timers.call_later(seconds, partial(self._context.network.end, outage))


def _is_in_effect(host: Host) -> bool:
    """Return whether a running node has decided every slot before its latest configuration."""
    assert host.node is not None
    replica = host.node.replica
    return replica.learner.decided_through >= replica.agreement.configurations.latest_first - 1
