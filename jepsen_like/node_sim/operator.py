"""Administration during the faults: a membership change, leadership transfers and backups."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

import trio

import paxos
from jepsen_like.node_sim.context import RunContext
from jepsen_like.node_sim.hosts import Host, Hosts
from jepsen_like.sim.rng import stream
from jepsen_like.world.cluster import node_entry
from jepsen_like.world.network import Outage
from paxos.client.admin import AdminRefused
from paxos.client.client import Client
from paxos.core.config import Configuration, Member, Part
from paxos.operations import membership_plans as plans

_REFUSALS = (AdminRefused, paxos.RequestRefused, paxos.OutcomeUnknown)

_RETRY_DELAY_S = 0.25


class Operator:
    """The only administrator, who therefore always knows the latest configuration.

    Attributes:
        waits_for: Why the membership change has not ended, or "" once it has.
    """

    def __init__(self, context: RunContext, hosts: Hosts) -> None:
        self.waits_for = "the membership change has not begun"
        self._context, self._hosts = context, hosts
        self._rng = stream(context.seed, "operator")
        self._configuration = context.plan.cluster.configurations().latest

    async def run(self, client: Client) -> None:
        """Do the seed's administration."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._change_members, client)
            for task in (self._transfer_leadership, self._back_up):
                if self._rng.random() < 0.4:
                    nursery.start_soon(task, client)

    async def _wait_for_random_moment(self) -> None:
        await trio.sleep(self._rng.uniform(0.5, self._context.plan.faults_s))

    async def _transfer_leadership(self, client: Client) -> None:
        await self._wait_for_random_moment()
        with suppress(*_REFUSALS):
            await client.transfer_leader(self._pick_voter().id, timeout=2)
            self._context.record("operator", "leadership transferred")

    async def _back_up(self, client: Client) -> None:
        """Download a snapshot, often from a node that has just lost its peers."""
        await self._wait_for_random_moment()
        host, network = self._pick_voter(), self._context.network
        outage = Outage(lambda *link: host.name in link and "operator" not in link)
        if self._rng.random() < 0.7:
            if (node := host.node) is not None:  # its peers cannot confirm the next results
                slot = node.applied_through
                with trio.move_on_after(1):
                    while node.applied_through == slot:  # noqa: ASYNC110 - it is another process
                        await trio.sleep(0.01)
            network.begin(outage)
        try:
            name = await client.backup(lambda _: None, host.url, timeout=0.6)
            self._context.record("operator", "backup taken", f"{host.name} {name.through}")
        except _REFUSALS as error:
            self._context.record("operator", "backup refused", error)
        except LookupError as error:
            if "corrupt" in str(error):
                raise
            self._context.record("operator", "backup refused", error)
        network.end(outage)

    def _pick_voter(self) -> Host:
        return self._rng.choice([host for host in self._hosts.active if not host.is_witness])

    # --- membership ---

    async def _change_members(self, client: Client) -> None:
        if (change := self._context.plan.change) != "none":
            await self._wait_for_random_moment()
            old = self._pick_voter()
            if change == "replace lost disk":
                old.retire()
            if change == "remove":
                await self._apply(client, plans.with_demoted_members(self._configuration, [old.id]))
            else:
                new = self._start_node(Part.WITNESS if change == "add witness" else Part.VOTER)
                await self._apply(client, plans.with_member(self._configuration, new))
            if change == "add":
                await self._apply(client, plans.with_updated_members(self._configuration, [new]))
            if change.startswith("replace"):
                successors = {old.id: new}
                await self._apply(client, plans.with_replacements(self._configuration, successors))
            if not change.startswith("add"):
                await self._apply(client, plans.without_members(self._configuration, [old.id]))
                old.retire()
            self._context.record("operator", f"membership: {change}")
        self.waits_for = ""

    def _start_node(self, part: Part) -> Member:
        entry = node_entry(self._configuration.next_node)
        if part is Part.WITNESS:
            entry = replace(entry, part="witness")
        self._hosts.add(replace(self._context.plan.cluster, joined=(entry,)), entry.id)
        return Member(entry.id, entry.incarnation, part, entry.url)

    async def _apply(self, client: Client, configuration: Configuration) -> None:
        """Repeat a change until it is settled."""
        self.waits_for = f"configuration {configuration.version} has had no answer"
        while self._configuration is not configuration:
            try:
                await client.reconfigure(configuration, timeout=3)
            except _REFUSALS as error:
                self.waits_for = f"configuration {configuration.version} is not settled: {error}"
                self._context.record("operator", "change postponed", self.waits_for)
                await trio.sleep(_RETRY_DELAY_S)
            else:
                self._configuration = configuration
                self._context.record("operator", "change settled", configuration.version)
