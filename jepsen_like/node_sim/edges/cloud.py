"""The cluster to which sites send commands, with its deployments, its ACL and its restores."""

from __future__ import annotations

from typing import Final

import trio

from jepsen_like.node_sim.edges.cluster import OPERATOR, SITE_NAME, Cluster
from jepsen_like.node_sim.edges.run import EdgeRun
from jepsen_like.node_sim.edges.shop import PATHS, SHOP, TASK_KIND, Code, Shop, build_machine
from jepsen_like.outcome import Violation
from jepsen_like.world.network import Outage
from paxos import typed
from paxos.core import acl
from paxos.core.consensus.value import Value
from paxos.core.ids import Slot
from paxos.core.state_machine import StateMachine
from paxos.edge.follower import CONFIG_MACHINE
from statemachines.edge_config.machine import EdgeConfig
from statemachines.typed.requests import outbox

_BASE_GRANTS: Final = (
    acl.Grant(OPERATOR, acl.ADMINISTER),
    acl.Grant(SITE_NAME, "read", SHOP),
    *(acl.Grant(SITE_NAME, right, CONFIG_MACHINE) for right in ("read", "write")),
)

_LAST_TASK: Final = 2**62
"""Above the number of every task."""


class Cloud:
    """The current cluster, and what all clusters so far have applied.

    Attributes:
        cluster: The current cluster.
        code: The program that it runs.
        denied_paths: For each active denial, the paths of the shop that the sites may not write.
    """

    def __init__(self, run: EdgeRun, code: Code) -> None:
        self.denied_paths: list[tuple[str, ...]] = []
        self._run, self.code = run, code
        self._first_slots = {code: 0}  # the end of the log when each code was first deployed
        self._machine: typed.Machine[Shop] = build_machine(Code.WITH_REFUNDS)
        self._slots: dict[int, set[Slot]] = {}  # by sale
        self._uuids: dict[int, str] = {}
        self._lock = trio.Lock()  # a deployment and a restore do not overlap
        self.cluster = Cluster(run, self._make_machines)

    def _make_machines(self) -> dict[str, StateMachine]:
        self._collect()
        machines: dict[str, StateMachine] = {CONFIG_MACHINE: EdgeConfig()}
        self._machine = build_machine(self.code)
        return machines if self.code is Code.NO_SHOP else machines | {SHOP: self._machine}

    # --- observations ---

    @property
    def restores(self) -> int:
        """How often the cluster has been restored, which also identifies the current one."""
        return self.cluster.number

    @property
    def slot(self) -> Slot:
        """The last decided slot."""
        return len(self.cluster.log)

    @property
    def sales(self) -> list[int]:
        """The IDs of the applied commands, in order. A node that is starting lacks some."""
        self._collect()
        return [each.id for each in self._machine.state.sales]

    def slots_of(self, sale: int) -> set[Slot]:
        """Return the slots in which any of the clusters has applied a command."""
        self._collect()
        return self._slots.get(sale, set())

    def _collect(self) -> None:
        for each in self._machine.state.sales:
            self._slots.setdefault(each.id, set()).add(each.slot)
            if self._uuids.setdefault(each.id, each.uuid) != each.uuid:
                self._run.violate("faithful resend", f"sale {each.id} was resent with a new UUID")

    # --- the operator's actions ---

    async def restart(self, down_s: float) -> None:
        """Crash the node, and check that the shop recovers its state and its marks."""
        async with self._lock:
            host = self.cluster.voter
            await self._wait_for_node()
            before, outage = list(self._machine.snapshot()), self._keep_sites_away()
            host.crash(self._run.rng.choice(("kill", "power cut")), down_s)
            await self._wait_for_node()
            if list(self._machine.snapshot()) != before:
                raise Violation("exactly-once send", "the shop differs after a restart")
            self._run.network.end(outage)

    async def deploy(self, code: Code) -> None:
        """Restart the node with other code. A snapshot first covers the commands that it lacks."""
        async with self._lock:
            await self._wait_for_node()
            if code is self.code:
                return
            outage = self._keep_sites_away()
            if code < self.code:
                async with self.cluster.connect(self._run.current.transport_for) as client:
                    await client.take_snapshot()
            self.code = code
            self._first_slots.setdefault(code, self.slot)
            self.cluster.voter.crash("kill", 0.1)
            self._run.network.end(outage)
            await self._wait_for_node()

    async def restore(self, slots_lost: int) -> None:
        """Replace the cluster with one that has a new ID, and lacks the end of the log."""
        async with self._lock:
            old, end = self.cluster, max(0, self.slot - slots_lost)
            old.voter.retire()
            # The code must run the whole log. The earliest one may lack the shop, or a command.
            self._first_slots = {c: slot for c, slot in self._first_slots.items() if slot <= end}
            self.code = max(self._first_slots)
            log: list[Value] = [old.log[slot] for slot in range(1, end + 1)]
            self.cluster = Cluster(self._run, self._make_machines, number=old.number + 1, log=log)
        await self.update_acl()

    async def update_acl(self) -> None:
        """Let the sites write to the shop, except to the ``denied_paths``."""
        grants = {path: acl.Grant(SITE_NAME, "write", SHOP, path) for path in PATHS}
        async with self._lock:
            await self._submit(acl.ACCESS, acl.change("grant", [*_BASE_GRANTS, *grants.values()]))
            if denied := [
                grants[path] for path in PATHS if any(path in each for each in self.denied_paths)
            ]:
                await self._submit(acl.ACCESS, acl.change("revoke", denied))

    async def relay_tasks(self) -> None:
        """Empty the shop's outbox, as a relay does."""
        async with self._lock:
            if self._machine.state.sales and self._machine.watch(outbox.watch_query((TASK_KIND,))):
                await self._submit(SHOP, outbox.removal_command(TASK_KIND, _LAST_TASK))

    async def _submit(self, machine: str, command: bytes) -> None:
        await self._wait_for_node()
        async with self.cluster.connect(self._run.current.transport_for) as client:
            await client.submit(machine, command)

    def _keep_sites_away(self) -> Outage:
        name = self.cluster.voter.name
        outage = Outage(lambda *ends: name in ends and OPERATOR not in ends, resets=True)
        self._run.network.begin(outage)
        return outage

    async def _wait_for_node(self) -> None:
        def find_obstacle() -> str:
            node = self.cluster.voter.node
            is_ready = node is not None and node.is_leader and node.applied_through >= self.slot
            return "" if is_ready else "the cluster has not recovered"

        await self._run.wait(find_obstacle)
