"""Administration during the faults: membership changes, leadership transfers and backups."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

import trio

import paxos
from jepsen_like.node_sim.hosts import Host
from jepsen_like.node_sim.nodes.audit import DiskAudit
from jepsen_like.node_sim.nodes.context import PlannedRun
from jepsen_like.node_sim.nodes.hosts import Hosts
from jepsen_like.node_sim.nodes.interruption import Interruptions
from jepsen_like.node_sim.nodes.plan import Change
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
        configuration: The configuration after the last finished step.
    """

    def __init__(self, context: PlannedRun, hosts: Hosts, audit: DiskAudit) -> None:
        self.configuration = context.plan.cluster.configurations().latest
        self._waits_for = "the membership change has not begun"
        self._context, self._hosts, self._audit = context, hosts, audit
        self._rng = stream(context.seed, "operator")
        self._interruptions = Interruptions(context, hosts, audit)
        hosts.on_released = self._on_released

    def find_unfinished_change(self) -> str:
        """Return why a membership change has not ended, or ""."""
        for host in () if self._waits_for else self._hosts.active:
            if host.id not in self.configuration.nodes:
                return f"{host.name} has not reported its removal"
            if host.is_lost:
                return f"{host.name} is not replaced"
        return self._waits_for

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
        """Make the seed's change, and then replace a node if its log is damaged beyond repair."""
        if (change := self._context.plan.change) != "none":
            await self._wait_for_random_moment()
            await self._make_change(client, change)
            self._context.record("operator", f"membership: {change}")
        while True:
            self._waits_for = ""
            await trio.sleep(_RETRY_DELAY_S)
            for host in self._hosts.active:
                if host.is_lost:
                    host.retire()
                    if host.id in self.configuration.nodes:
                        await self._replace(client, host)
                        self._context.record("operator", "damaged node replaced")

    async def _make_change(self, client: Client, change: Change) -> None:
        old = self._pick_voter()
        if change == "remove":
            await self._apply(client, plans.with_demoted_members(self.configuration, [old.id]))
            await self._remove(client, [old])
        elif change == "shrink":
            await self._remove(
                client, self._rng.sample(self._hosts.active, self._rng.randint(1, 2))
            )
        elif change.startswith("replace"):
            if change == "replace lost disk":
                old.retire()
            await self._replace(client, old)
        else:
            new = self._start_node(Part.WITNESS if change == "add witness" else Part.VOTER)
            await self._apply(client, plans.with_member(self.configuration, new))
            if change == "add":
                await self._apply(client, plans.with_updated_members(self.configuration, [new]))

    async def _replace(self, client: Client, old: Host) -> None:
        new = self._start_node(Part.WITNESS if old.is_witness else Part.VOTER)
        if not old.is_witness:
            # As in ``paxos member replace``: the old node may be needed to settle this step.
            await self._apply(client, plans.with_member(self.configuration, new), must_settle=False)
        await self._apply(client, plans.with_replacements(self.configuration, {old.id: new}))
        if not old.is_witness:
            await self._remove(client, [old])

    async def _remove(self, client: Client, hosts: list[Host]) -> None:
        """Remove nodes. Wipe them at the leader's report of that, or else at their own."""
        await self._apply(client, plans.without_members(self.configuration, [h.id for h in hosts]))
        if self._rng.random() < 0.5:
            self._wipe(hosts, "wiped at the leader's report")

    def _on_released(self, host: Host, version: int) -> None:
        self._audit.check_settled(version, host.id)
        self._wipe([host], "wiped at its own report")

    def _wipe(self, hosts: list[Host], event: str) -> None:
        """Destroy removed nodes. A power cut then often leaves the members only what is durable."""
        for host in hosts:
            if not host.is_retired:
                self._context.record(host.name, event)
                host.retire()
        for host in self._hosts.active if self._rng.random() < 0.5 else ():
            host.crash("power cut", 0.1)

    def _start_node(self, part: Part) -> Member:
        entry = node_entry(self.configuration.next_node)
        if part is Part.WITNESS:
            entry = replace(entry, part="witness")
        self._hosts.add(replace(self._context.plan.cluster, joined=(entry,)), entry.id)
        return Member(entry.id, entry.incarnation, part, entry.url)

    async def _apply(
        self, client: Client, configuration: Configuration, *, must_settle: bool = True
    ) -> None:
        """Repeat a change until it is settled, or at least decided."""
        self._waits_for = f"configuration {configuration.version} has had no answer"
        if configuration.quorums != self.configuration.quorums and self._rng.random() < 0.8:
            if self._rng.random() < 0.6:
                self._interruptions.at_decision(configuration)
            else:
                self._interruptions.before_settling(configuration)
        while self.configuration is not configuration:
            try:
                await client.reconfigure(configuration, timeout=3 if must_settle else 1)
            except _REFUSALS as error:
                self._waits_for = f"configuration {configuration.version} is not settled: {error}"
                self._context.record("operator", "change postponed", self._waits_for)
                if not must_settle and any(h.knows(configuration) for h in self._hosts.active):
                    self.configuration = configuration
                await trio.sleep(_RETRY_DELAY_S)
            else:
                self.configuration = configuration
                self._context.record("operator", "change settled", configuration.version)
                self._audit.check_settled(configuration.version)
